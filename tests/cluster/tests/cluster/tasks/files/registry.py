"""A registry on 127.0.0.1:5000 with the layer /run/box.tar under every name. USER:PASSWORD makes it private."""

import base64
import gzip
import hashlib
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TYPE = "application/vnd.docker."
MANIFEST = TYPE + "distribution.manifest.v2+json"
blobs: dict[str, bytes] = {}


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def store(kind: str, data: bytes) -> dict[str, object]:
    blobs[digest(data)] = data
    return {"mediaType": TYPE + kind, "size": len(data), "digest": digest(data)}


layer = Path("/run/box.tar").read_bytes()
config = {"os": "linux", "config": {"Cmd": ["/bin/serve"]}, "rootfs": {"type": "layers", "diff_ids": [digest(layer)]}}
manifest = {
    "schemaVersion": 2,
    "mediaType": MANIFEST,
    "config": store("container.image.v1+json", json.dumps(config).encode()),
    "layers": [store("image.rootfs.diff.tar.gzip", gzip.compress(layer, 1))],
}


class Registry(BaseHTTPRequestHandler):
    def handle(self) -> None:
        # Docker tries TLS first, whose greeting need not contain a line break.
        if self.rfile.peek(1)[:1] == b"\x16":  # type: ignore[attr-defined]
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def do_GET(self) -> None:
        if sys.argv[1:] and self.headers["Authorization"] != "Basic " + base64.b64encode(sys.argv[1].encode()).decode():
            self.answer(401, "application/json", b'{"errors": [{"code": "UNAUTHORIZED"}]}')
        elif "/manifests/" in self.path:
            self.answer(200, MANIFEST, json.dumps(manifest).encode())
        else:
            self.answer(200, "application/octet-stream", blobs.get(self.path.split("?")[0].rsplit("/", 1)[1], b""))

    do_HEAD = do_GET

    def answer(self, status: int, kind: str, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.send_header("Docker-Content-Digest", digest(body))
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", 5000), Registry).serve_forever()
