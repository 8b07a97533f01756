"""Installs weft by hand, by `weft install` and as a Debian package on one host, and removes it completely."""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import base
import hosts
from hosts import Failure, Host, eventually
from ping import Ping

REPOSITORY = Path(__file__).resolve().parent.parent.parent
# Written by the system itself, or by the package manager about its work.
VOLATILE = re.compile(
    r"/(var/log|var/cache|var/lib/(systemd|dpkg|private)|var/tmp|tmp|root|run|home)(/|$)"
    r"|/etc/(\.pwd\.lock|machine-id|resolv.conf)$|/$|/(etc|var|var/lib|usr|usr/local)$"
)
# Environment variable with the program of an earlier release.
EARLIER = "WEFT_EARLIER"
# Protocol of the previous release. Without its program, a limit makes this version speak it.
EARLIER_PROTOCOL = 14
# The lists of kernel modules of `weft install` and of the package.
MODULES, PACKAGED_MODULES = "/etc/modules-load.d/weft.conf", "/usr/lib/modules-load.d/weft.conf"
# Everything below /proc/sys/net except statistics and settings that change by themselves.
SETTINGS = "cd /proc/sys/net; grep -rs . . | grep -Ev '(nf_conntrack_count|stable_secret|flush):' | sort"


class Observed:
    """What a removal must restore."""

    def __init__(self, host):
        commands = {
            "links": "ip -o link | sed 's/ qlen .*//'",
            # Link-local addresses appear some seconds after the start.
            "addresses": "ip -o addr | grep -v fe80:",
            "routes": "(ip route show table all; ip -6 route show table all) | grep -v fe80:",
            "rules": "ip rule; ip -6 rule",
            "packet filter": "nft list ruleset",
            "kernel settings": SETTINGS,
            "mounts": "cut -d ' ' -f 5 /proc/self/mountinfo | sort",
            "processes": "cat /proc/[0-9]*/comm | grep -i weft | sort",
            "files in /run": "ls /run /run/docker 2>/dev/null | grep -v motd",
        }
        self.state = {what: set(host.sh(f"({command}) || true").splitlines()) for what, command in commands.items()}
        changes = host.disk / "changes"
        original = base.directory()
        # Directories of the original system are among the changes if something was in them in the meantime.
        paths = [path.relative_to(changes) for path in changes.rglob("*")]
        files = {f"/{path}" for path in paths if not ((changes / path).is_dir() and (original / path).is_dir())}
        self.state["files"] = {file for file in files if not VOLATILE.search(file)}

    def require(self, host, step):
        now = Observed(host).state
        for what, before in self.state.items():
            new, gone = sorted(now[what] - before), sorted(before - now[what])
            if new or gone:
                raise Failure(f"{step}: {what} differ: new {new[:20]}, missing {gone[:20]}")


class Steps:
    def __init__(self):
        self.began = time.monotonic()

    def done(self, step):
        print(f"{time.monotonic() - self.began:5.1f} s  {step}", flush=True)


def package(weft):
    steps = Steps()
    hosts.isolate()
    host = Host("h1", 1)
    host.write("/etc/hosts", "127.0.0.1 localhost\n192.168.77.1 h1\n")
    build(weft, host.root / "root")
    host.power_on()
    before = Observed(host)
    steps.done("booted")

    install_by_hand(host)
    ping = connect_containers(host)
    steps.done("an earlier version runs")
    host.require("/root/weft install", "Restarted weft.service")
    host.require("/root/weft install", "is installed and running")
    require_program(host, "/root/weft")
    require_module(host, MODULES)
    unit = "/etc/systemd/system/weft.service"
    host.sh(f"cp {unit} {unit}.previous; echo '# edited' >>{unit}")
    host.require("weft install --revert", "Restored")
    host.sh(f"grep -q '# edited' {unit}.old; rm {unit}.old; ! grep -q '# edited' {unit}")
    require_program(host, "/root/earlier")
    host.sh(f"test ! -e {MODULES}")
    steps.done("upgraded and reverted")
    said = host.sh("DEBIAN_FRONTEND=noninteractive dpkg --install /root/weft.deb 2>&1", login=True)
    require_program(host, "/usr/bin/weft")
    require_module(host, PACKAGED_MODULES)
    host.sh("cmp /usr/local/bin/weft /root/earlier; " + re.search(r"replace it with '(.*)'", said)[1])
    host.require("cat /etc/weft/weft.toml", "# by hand")
    host.require("readlink /usr/local/bin/weft", "/usr/bin/weft")
    host.sh("DEBIAN_FRONTEND=noninteractive dpkg --install /root/weft.deb", login=True)
    ping.require_steady(may_lose=0)
    steps.done("replaced by the package")
    host.sh("systemctl stop weft; DPKG_MAINTSCRIPT_PACKAGE=weft /var/lib/dpkg/info/weft.postinst abort-remove")
    require_program(host, "/usr/bin/weft")
    refused(host, "weft uninstall", "apt purge weft")
    said = host.sh("dpkg --purge weft 2>&1", login=True)
    if "cannot" in said:
        raise Failure(said)
    host.sh(f"rm /usr/local/bin/weft {require_backup(host, said)}")
    before.require(host, "purged")
    steps.done("purged")

    host.sh("/root/weft install; weft init; weft network create web", login=True)
    host.sh("weft run --network web --name a --detach -- sleep infinity", login=True)
    host.sh(f"rm {require_backup(host, host.sh('weft uninstall'))}")
    before.require(host, "uninstalled")
    steps.done("installed and uninstalled")


def build(weft, directory):
    """Writes the package, the program and an earlier version."""
    environment = {**os.environ, "DPKG_DEB_COMPRESSOR_TYPE": "gzip", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}
    command = [sys.executable, str(REPOSITORY / "deploy/release"), "--program", str(weft), "--only", "deb"]
    subprocess.run([*command, str(directory)], check=True, env=environment, stdout=subprocess.DEVNULL)
    (package,) = directory.glob("weft_*.deb")
    package.rename(directory / "weft.deb")
    subprocess.run(["strip", "-o", str(directory / "weft"), str(weft)], check=True)
    (directory / "earlier").write_bytes(earlier_program(directory / "weft"))


def earlier_program(weft):
    """Returns an earlier version: the given one, or else this one with other bytes."""
    return Path(os.environ[EARLIER]).read_bytes() if EARLIER in os.environ else weft.read_bytes() + b"earlier"


def install_by_hand(host):
    """Installs the files without `weft install`."""
    host.write("/etc/weft/weft.toml", f"# by hand\nprotocol = {EARLIER_PROTOCOL}\n")
    host.write("/etc/systemd/system/weft.service", (REPOSITORY / "deploy/systemd/weft.service").read_text())
    host.sh("install -m 755 /root/earlier /usr/local/bin/weft; systemctl enable --quiet --now weft")


def connect_containers(host):
    """Starts two containers and an endless ping between them."""
    host.sh("weft init; weft network create web", login=True)
    for name in ("a", "b"):
        host.sh(f"weft run --network web --name {name} --detach -- sleep infinity", login=True)
    eventually("b answers", lambda: host.sh("weft exec a -- ping -q -c 1 -W 1 b"))
    return Ping(host, "a", "b")


def require_program(host, program):
    """Checks which program the agent runs."""
    running = "/proc/$(systemctl show --value --property MainPID weft)/exe"
    host.sh(f"systemctl is-active --quiet weft; cmp {running} {program}")


def require_module(host, file):
    """Checks that only this list has the module, and that systemd was asked to load it."""
    lists = host.sh("grep -rlsx esp4_offload /etc/modules-load.d /usr/lib/modules-load.d || true").split()
    if lists != [file]:
        raise Failure(f"lists with the module: {lists}")
    # These hosts cannot load modules, so systemd skips the unit.
    eventually("systemd has tried", lambda: host.require("journalctl --unit modprobe@esp4_offload", "esp4_offload"))


def require_backup(host, said):
    """Returns the backup that a removal has named."""
    found = re.search(r"in (/var/backups/\S+\.backup);", said)
    if not found:
        raise Failure(f"no backup: {said}")
    host.require(f"stat -c %a {found[1]}", "600")
    return found[1]


def refused(host, command, text):
    run = host.try_to(command)
    if run.returncode != 1 or text not in run.stderr:
        raise Failure(f"{command}: exit status {run.returncode}, no `{text}` in: {run.stderr}")


ALL = {"package": package}
