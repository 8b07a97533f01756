"""`weft ui` for a host of a lab."""

import contextlib
import http.client
import json
import select
import subprocess
from collections.abc import Iterator
from urllib.parse import urlsplit

from browser import PATIENCE_S
from lab import Lab

BODIES = {"/api/trace": {"source": "client", "destination": "site:80"}, "/api/paths": ["h1", "h2"]}


class Ui:
    def __init__(self, lab: Lab, process: subprocess.Popen) -> None:
        assert select.select([process.stdout], [], [], PATIENCE_S)[0], "weft ui prints nothing"
        self.lab, self.process, self.url = lab, process, json.loads(process.stdout.readline())["url"]

    def request(self, method: str, path: str, body: object = None, **headers: str) -> tuple[int, str]:
        """Sends a request with the token. An empty value removes a header."""
        headers = {"Authorization": f"Bearer {self.url.split('=')[1]}", "Content-Type": "application/json"} | headers
        text = json.dumps(body or BODIES.get(path)) if method == "POST" else None
        connection = http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=PATIENCE_S)
        connection.request(method, path, text, {name: value for name, value in headers.items() if value})
        with connection.getresponse() as response:
            return response.status, response.read().decode()


@contextlib.contextmanager
def serve(lab: Lab, host: str = "h1") -> Iterator[Ui]:
    """Serves outside the lab, where the browser is."""
    command = lab.command("ui") if host == "h1" else [lab.program, "--socket", lab.socket(host), "ui"]
    with subprocess.Popen([*command, "--listen", "127.0.0.1:0", "--format", "json"], stdout=subprocess.PIPE) as process:
        try:
            yield Ui(lab, process)
        finally:
            process.kill()
