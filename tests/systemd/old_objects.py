"""Upgrades a cluster at public addresses that 0.4.0 has created, through the previous release."""

import subprocess
from pathlib import Path

import package
from bootstrap import WEFT, Fresh, end_traffic, require_program, start_traffic
from hosts import Failure, Host, eventually

HOSTS = "root@h1 root@h2 root@h3"
UPGRADE = f"{WEFT} upgrade {WEFT} {HOSTS}"
CLOSED = "add table inet closed { chain in { type filter hook input priority 0; udp dport 4500 drop; }; }"
BUSY = (
    "systemd-run --quiet --unit busy perl -MIO::Socket -e "
    "'my $s = IO::Socket::INET->new(Proto => \"udp\", LocalPort => 4500); sleep 600'"
)
# Counts plain VXLAN from other hosts.
COUNTER = "add table inet wire { chain in { type filter hook input priority -400; iif eth0 udp dport 4789 counter; }; }"


def run(weft: Path) -> None:
    fresh = Fresh(weft, 3)
    desk, (h1, h2, h3) = fresh.desk, fresh.hosts
    for number, host in enumerate(fresh.hosts, 1):
        host.sh(f"ip address add 192.0.2.{number}/24 dev eth0")
    older = copy_release(fresh, "0.4.0")
    desk.sh(f"{older} bootstrap {HOSTS} --advertise-addr 192.0.2.0/24")
    h1.sh("weft policy create early --for name=other --allow-to none")
    desk.refused(UPGRADE, "older than weft 0.5.0", "upgrade all hosts to weft 0.5.0", "nothing was changed")
    fresh.report("agents of 0.4.0 are refused")

    previous = copy_release(fresh, "0.5.0")
    desk.sh(f"{previous} upgrade {previous} {HOSTS}")
    h1.sh("weft policy create late --for name=other --allow-to none")
    plan = desk.sh(f"{UPGRADE} --dry-run")
    if "will encrypt all networks" not in plan or "policy early" not in plan or "policy late" in plan:
        raise Failure(plan)
    fresh.report("the old objects are listed")

    h3.sh(BUSY)
    eventually("the port is in use", lambda: h3.require("cat /proc/net/udp", ":1194"))
    desk.refused(UPGRADE, "4500/udp, which perl uses", "weft encryption never", "nothing was changed")
    h3.sh(f"systemctl stop busy; nft '{CLOSED}'")
    desk.refused(UPGRADE, "h3 encryption needs port 4500/udp", "weft encryption never", "nothing was changed")
    require_program(fresh.hosts, desk.weft.with_name("0.5.0").stat().st_size)
    h3.sh("nft delete table inet closed")
    fresh.report("a port that is closed or in use is refused")

    ping = start_traffic(h1, h2)
    require_clear_packets(h2, True)
    desk.sh(UPGRADE)
    eventually("the cluster is encrypted", lambda: h1.require("weft encryption --format json", '"encrypted": true'))
    require_clear_packets(h2, False)
    fresh.report(f"upgraded and encrypted: {end_traffic(h1, ping)}")

    package.refused(h3, "weft install --revert", "weft 0.5.0, supports protocols up to 14")
    fresh.report("the return to the previous program is refused")


def copy_release(fresh: Fresh, version: str) -> str:
    """Gives the operator the program of a release. Returns its command."""
    found = subprocess.check_output([package.REPOSITORY / "tests/support/earlier", version], text=True).strip()
    program = fresh.desk.weft.with_name(version)
    program.write_bytes(Path(found).read_bytes())
    program.chmod(0o755)
    return f"target/release/{version}"


def require_clear_packets(host: Host, are_expected: bool) -> None:
    rules = host.sh(f"nft '{COUNTER}'; sleep 1; nft list table inet wire; nft delete table inet wire")
    if ("packets 0 " not in rules) != are_expected:
        raise Failure(rules)
