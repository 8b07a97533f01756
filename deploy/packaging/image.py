"""Writes the container image: an OCI layout that `docker load` and `podman load` accept, without a container runtime."""

import hashlib
import json
from datetime import datetime, timezone

from archive import Tar, compressed
from release import glibc_notice

LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"


def write(release, directory):
    layer = Tar(release.time)
    layer.add("usr/bin/weft", release.program.read_bytes(), 0o755)
    layer.add("usr/share/doc/weft/NOTICE", glibc_notice())
    layer = layer.bytes()
    time = datetime.fromtimestamp(release.time, timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    config = {
        "created": time,
        "architecture": release.architecture,
        "os": "linux",
        "config": {"Entrypoint": ["/usr/bin/weft"], "Env": ["PATH=/usr/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(layer)]},
        "history": [{"created": time, "created_by": "deploy/release"}],
    }
    blobs = Blobs(release.time)
    layer = blobs.add(LAYER, compressed(layer))
    config = blobs.add(CONFIG, encode(config))
    manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer]}
    manifest = blobs.add(MANIFEST, encode(manifest))
    name = f"weft:{release.version}"
    manifest["annotations"] = {
        "io.containerd.image.name": f"docker.io/library/{name}",
        "org.opencontainers.image.ref.name": release.version,
    }
    blobs.tar.add("index.json", encode({"schemaVersion": 2, "manifests": [manifest]}))
    blobs.tar.add("oci-layout", encode({"imageLayoutVersion": "1.0.0"}))
    # For versions of Docker before 25.
    docker = {"Config": blob(config["digest"]), "RepoTags": [name], "Layers": [blob(layer["digest"])]}
    blobs.tar.add("manifest.json", encode([docker]))
    file = directory / f"weft-{release.version}-{release.machine}-image.tar"
    file.write_bytes(blobs.tar.bytes())
    return file


class Blobs:
    """An archive with content that is addressed by its digest."""

    def __init__(self, time):
        self.tar = Tar(time)

    def add(self, kind, content):
        self.tar.add(blob(digest(content)), content)
        return {"mediaType": kind, "digest": digest(content), "size": len(content)}


def blob(name):
    return f"blobs/{name.replace(':', '/')}"


def digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def encode(value):
    return json.dumps(value, separators=(",", ":")).encode()
