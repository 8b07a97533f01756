"""Prints an archive of the image `multi` with /run/box.tar for each named architecture, and with attestations."""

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


def artifact() -> dict[str, object]:
    """Returns an attestation as Docker writes it from version 29.7 on."""
    config = store("", b"{}") | {"mediaType": "application/vnd.oci.empty.v1+json"}
    statement = store("", b'{"predicate": {}}') | {"mediaType": "application/vnd.in-toto+json"}
    kind = "application/vnd.docker.attestation.manifest.v1+json"
    manifest = document("manifest.v1+json", artifactType=kind, config=config, layers=[statement])
    return manifest | {"platform": {"os": "unknown", "architecture": "unknown"}}


images = [image("linux", architecture) for architecture in sys.argv[1:]] + [image("unknown", "unknown"), artifact()]
index = document("index.v1+json", manifests=images)
index["annotations"] = {"io.containerd.image.name": "docker.io/library/multi:latest"}
files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [index]}).encode()
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
    for name, content in files.items():
        header = tarfile.TarInfo(name)
        header.size = len(content)
        archive.addfile(header, io.BytesIO(content))
