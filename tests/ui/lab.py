"""A lab with the manager h1 and the worker h2."""

import contextlib
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Iterator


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


@contextlib.contextmanager
def two_hosts(program: str, *options: str) -> Iterator[Lab]:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    lab = Lab(program)
    try:
        lab.run("up", "--hosts=2", "--managers=1", *options)
        yield lab
    finally:
        lab.run("down")
