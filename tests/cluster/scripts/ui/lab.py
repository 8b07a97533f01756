"""Labs for the tests in Python."""

import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Iterator

# Programs for containers.
SERVER = """
import http.server, socketserver
socketserver.ThreadingTCPServer(("", 80), http.server.BaseHTTPRequestHandler).serve_forever()
"""
CLIENT = """
import contextlib, http.client, time
while True:
    with contextlib.suppress(OSError):
        connection = http.client.HTTPConnection("site", timeout=5)
        connection.request("GET", "/missing")
        connection.getresponse().read()
    time.sleep(0.3)
"""


class Lab:
    def __init__(self, program: str) -> None:
        self.program, self.name = os.path.abspath(program), f"test-{secrets.token_hex(4)}"

    def command(self, verb: str, *arguments: str) -> list[str]:
        return [self.program, "lab", verb, "--name", self.name, *arguments]

    def run(self, verb: str, *arguments: str) -> str:
        return subprocess.check_output(self.command(verb, *arguments), stdin=subprocess.DEVNULL, text=True, timeout=180)

    def on(self, host: str, words: str, *arguments: str) -> str:
        """Runs a command on a host. Only `words` is split at spaces."""
        return self.run("exec", host, "--", *words.split(), *arguments)

    def ask(self, host: str, words: str) -> list | dict:
        """Returns the JSON of a command of weft."""
        return json.loads(self.on(host, f"weft {words} --format json"))

    def socket(self, host: str) -> str:
        """Returns the path of an agent's socket outside the lab."""
        [status] = json.loads(self.run("status", "--format=json"))
        [holder] = (item["holder"] for item in status["hosts"] if item["name"] == host)
        return f"/proc/{status['pid']}/root/proc/{holder}/root/run/weft/weft.sock"


@contextlib.contextmanager
def started(program: str, *options: str) -> Iterator[Lab]:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    lab = Lab(program)
    try:
        lab.run("up", *options)
        yield lab
    finally:
        lab.run("down")


def two_hosts(program: str, *options: str) -> contextlib.AbstractContextManager[Lab]:
    """Starts the manager h1 and the worker h2."""
    return started(program, "--hosts=2", "--managers=1", *options)
