"""Writes the container image: an OCI layout that `docker load` and `podman load` accept, without a container runtime."""

import hashlib
import json
import re
from datetime import datetime, timezone
from pathlib import Path

from archive import Tar, compressed
from build import output

# Loaded at run time to resolve names of hosts; part of libc.so.6 from glibc 2.34 on.
RESOLVER = ["libnss_dns.so.2", "libnss_files.so.2", "libresolv.so.2"]
LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"


def write(release, directory):
    layer = Tar(release.time)
    layer.add("usr/bin/weft", release.program.read_bytes(), 0o755)
    for library in libraries(release.program) if release.required_glibc() else []:
        layer.add(str(library).lstrip("/"), library.read_bytes(), 0o755)
    for package in ("libc6", "libgcc-s1"):
        terms = Path("/usr/share/doc", package, "copyright")
        if terms.exists():
            layer.add(f"usr/share/doc/{package}/copyright", terms.read_bytes())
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


def libraries(program):
    """Returns the paths of the program's libraries on this machine."""
    found = [Path(path) for path in re.findall(r"(/\S+) \(0x", output("ldd", program))]
    beside = next(path.parent for path in found if path.name == "libc.so.6")
    resolver = [beside / name for name in RESOLVER]
    return found + [path for path in resolver if path.exists() and path not in found]
