"""The Debian 12 file system that all hosts start from."""

import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

SUITE = "bookworm"
PACKAGES = "systemd-sysv,dbus,iproute2,nftables,iputils-ping,procps,openssh-client,openssh-server,sudo"
# What a fresh installation has enabled.
SERVICES = "systemd-networkd.service"
# Further options of mmdebstrap.
OPTIONS: list[str] = []


def directory():
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
    recipe = " ".join([SUITE, PACKAGES, SERVICES, *OPTIONS])
    return target / "systemd" / hashlib.sha256(recipe.encode()).hexdigest()[:12]


def prepare():
    """Installs the packages, unless an earlier run did, from the mirror that apt uses here."""
    final = directory()
    if final.is_dir():
        return
    final.parent.mkdir(parents=True, exist_ok=True)
    scratch = Path(tempfile.mkdtemp(prefix="new-", dir=final.parent))
    scratch.chmod(0o755)
    # In namespaces, so that no process or mount of it is left when it is killed.
    command = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command += ["mmdebstrap", "--quiet", "--variant=essential", f"--include={PACKAGES}"]
    command += ["--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/doc/*"]
    command += [f'--customize-hook=chroot "$1" systemctl enable --quiet {SERVICES}', *OPTIONS]
    try:
        subprocess.run([*command, SUITE, str(scratch / "root"), mirror()], check=True)
        (scratch / "root").rename(final)
    finally:
        shutil.rmtree(scratch)


def mirror():
    targets = ["apt-get", "indextargets", "--format", "$(RELEASE) $(SITE)", "Created-By: Packages"]
    found = subprocess.run(targets, check=True, text=True, stdout=subprocess.PIPE).stdout
    for line in found.splitlines():
        release, site = line.split(" ", 1)
        if release == SUITE:
            return site
    return "http://deb.debian.org/debian"
