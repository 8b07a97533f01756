"""Starts Docker containers in turn on weft's network `app` and on that of a plugin without function.

Prints a line for each: the network, and the microseconds until its program runs and until a ping by name is answered.
"""

import http.server
import json
import os
import socketserver
import subprocess
import sys
import threading
import time

ANSWERS = {
    "/Plugin.Activate": {"Implements": ["NetworkDriver"]},
    "/NetworkDriver.GetCapabilities": {"Scope": "local"},
    "/NetworkDriver.CreateEndpoint": {"Interface": {"Address": "10.99.0.2/24"}},
}
# The other network leads nowhere.
TARGETS = {"app": "peer", "noop": "localhost"}
PROGRAM = "echo; for _ in $(busybox seq 999); do ping -c 1 -W 1 {} >/dev/null 2>&1 && echo && exit; done; exit 1"


class Plugin(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = json.dumps(ANSWERS.get(self.path, {})).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


def measure(network):
    command = ["docker", "run", "--rm", "--network", network, "box", "sh", "-c", PROGRAM.format(TARGETS[network])]
    began = time.monotonic_ns()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as run:
        times = [(time.monotonic_ns() - began) // 1000 for _ in run.stdout]
    if run.returncode:
        sys.exit(f"no reply on network {network}")
    print(network, *times)


server = socketserver.ThreadingUnixStreamServer("/run/docker/plugins/noop.sock", Plugin)
server.daemon_threads = True
threading.Thread(target=server.serve_forever, daemon=True).start()
subprocess.run("docker network create --driver noop --ipam-driver null noop".split(), check=True, stdout=sys.stderr)
for _ in range(int(sys.argv[1])):
    for name in TARGETS:
        measure(name)
subprocess.run("docker network rm noop".split(), check=True, stdout=sys.stderr)
os.unlink(server.server_address)
