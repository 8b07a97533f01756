"""Types docs/sites.md on a rented host and two at home, all with ufw, and adds a host in a cloud."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import guides
import hosts
import shown
from bootstrap import Fresh
from cluster import REPOSITORY
from engines import at_once, require_equal
from firewall import UFW
from hosts import Host, eventually
from wire import ETH_P_ALL, MARKER, PROTOCOL

PAGE = "docs/sites.md"
CLIENT = "192.0.2.254"
HOME = "192.0.2.101"
TOPOLOGY = """
internet; rented m1 1; site 1; behind 1 m2 2; behind 1 m3 3; site 2; cloud 2 m4 4
for n in 2 3; do ip netns exec site1 nft "add rule ip router before tcp dport 220$n dnat to 198.19.1.$n:22"; done
"""
OPERATOR = f"""
printf '192.0.2.1 h1\\n{HOME} h2 h3\\n192.0.2.4 h4\\n' >/etc/hosts
printf 'Host h2\\n  Port 2202\\nHost h3\\n  Port 2203\\n' >>.ssh/config
"""
# The hosts know neither each other's names nor their former addresses.
DETACH = f"""
systemctl mask --now systemd-networkd.socket systemd-networkd
echo 127.0.0.1 localhost $(hostname) >/etc/hosts
echo nameserver {CLIENT} >/etc/resolv.conf
"""
END_OF_CAPTURE = b"the capture ends here"


def run(weft: Path) -> None:
    fresh = guides.boot(weft)
    fresh.hosts.append(guides.new_host(fresh, "h4", 4))
    guides.start(fresh.hosts[-1])
    at_once(lambda host: host.sh(f"{DETACH}{UFW.enable}"), fresh.hosts)
    change(TOPOLOGY)
    fresh.desk.sh(OPERATOR)
    create, deploy, visit = shown.steps(PAGE)

    fresh.desk.refused(create.block, "2377/udp", "nothing was changed")
    [rule] = [line for line in (REPOSITORY / PAGE).read_text().splitlines() if line.startswith("ufw ")]
    at_once(lambda host: host.sh(rule), fresh.hosts)
    fresh.desk.require("weft bootstrap root@h3 root@h2 root@h1 --dry-run | grep 'create the cluster'", "h1")

    with sealed_internet():
        for step in (create, deploy, visit):
            shown.type_step(fresh, step)
        require_entry(fresh, "h1")
        fresh.report("the rented host serves the tasks at home")

        fresh.desk.sh("weft bootstrap --join root@h1 root@h4")
        require_entry(fresh, "h4")
        fresh.report("so does a host in a cloud")

        require_near_backends(fresh.hosts[0])
        change("redial 1 111")
        for name in ("h1", "h4"):
            require_entry(fresh, name)
        for host in fresh.hosts:
            eventually("no problem is reported", host.require_no_problems)
        fresh.report("both follow the home's new address")


def change(script: str) -> None:
    hosts.system("sh", "-ec", (REPOSITORY / "tests/support/internet.sh").read_text() + script)


def require_entry(fresh: Fresh, name: str) -> None:
    """All backends answer through this host, and see the client's address."""
    requests = f"for _ in 1 2 3 4; do curl http://{name}:8080; done"
    eventually(f"{name} answers", lambda: fresh.desk.require(requests, f"RemoteAddr: {CLIENT}:"))


def require_near_backends(manager: Host) -> None:
    """Deploys the page's stack file, with tasks that tell their host."""
    [stack] = hosts.blocks(REPOSITORY / PAGE, "yaml")
    manager.write("/root/near.yml", stack.rstrip() + '\n    environment: ["WHOAMI_NAME={{.Node.Hostname}}"]\n')
    manager.sh("docker stack deploy --detach=false --compose-file /root/near.yml near")

    def ask() -> None:
        said = manager.sh("docker exec near_cache.h2 sh -ec 'for _ in 1 2 3 4 5 6; do wget -qO - http://cache; done'")
        names = {line.split()[1] for line in said.splitlines() if line.startswith("Name:")}
        require_equal("hosts that answer at home", names, {"h2", "h3"})

    eventually("connections stay at home", ask)


@contextmanager
def sealed_internet() -> Iterator[None]:
    """Fails if a page crosses the internet in a plain tunnel."""

    def carriers(capture: socket.socket) -> set[int]:
        found = set()
        while END_OF_CAPTURE not in (frame := capture.recv(1 << 16)):
            if MARKER in frame:
                found.add(frame[PROTOCOL])
        return found

    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as capture, ThreadPoolExecutor() as pool:
        capture.bind(("internet", ETH_P_ALL))
        protocols = pool.submit(carriers, capture)
        try:
            yield
        finally:
            with socket.socket(type=socket.SOCK_DGRAM) as sender:
                sender.sendto(END_OF_CAPTURE, ("192.0.2.1", 9))
    # The client's own connections prove that the capture works.
    require_equal("protocols that carry readable pages", protocols.result(), {socket.IPPROTO_TCP})
