"""Prints an archive of the image `multi` with /run/box.tar for each named architecture, and with an attestation."""

import hashlib
import io
import json
import sys
import tarfile
from pathlib import Path

TYPE = "application/vnd.oci.image."
files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}


def store(kind: str, data: bytes) -> dict[str, object]:
    digest = hashlib.sha256(data).hexdigest()
    files[f"blobs/sha256/{digest}"] = data
    return {"mediaType": TYPE + kind, "size": len(data), "digest": f"sha256:{digest}"}


def document(kind: str, **fields: object) -> dict[str, object]:
    return store(kind, json.dumps({"schemaVersion": 2, "mediaType": TYPE + kind, **fields}).encode())


def image(system: str, architecture: str) -> dict[str, object]:
    platform = {"os": system, "architecture": architecture}
    layer = store("layer.v1.tar", Path("/run/box.tar").read_bytes())
    settings = {"Cmd": ["/bin/serve"], "Env": [f"PAGE={architecture}"]}
    root = {"type": "layers", "diff_ids": [layer["digest"]]}
    config = document("config.v1+json", config=settings, rootfs=root, **platform)
    return document("manifest.v1+json", config=config, layers=[layer]) | {"platform": platform}


images = [image("linux", architecture) for architecture in sys.argv[1:]] + [image("unknown", "unknown")]
index = document("index.v1+json", manifests=images)
index["annotations"] = {"io.containerd.image.name": "docker.io/library/multi:latest"}
files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [index]}).encode()
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
    for name, content in files.items():
        header = tarfile.TarInfo(name)
        header.size = len(content)
        archive.addfile(header, io.BytesIO(content))
