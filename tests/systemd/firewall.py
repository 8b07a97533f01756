"""Types docs/firewall.md on hosts with ufw, then on hosts with firewalld, and judges by packets."""

import re
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import engines
import guides
import hosts
import shown
from bootstrap import Fresh
from engines import at_once, require_equal
from hosts import Host, eventually
from platforms import RULES

PAGE = "docs/firewall.md"
PORTS = [2377, 4500, 4789, 4790]
# The network that needs each port. The control plane's is needed to form the cluster.
NEEDED_BY = {4789: "plain", 4500: "sealed", 4790: "sealed"}
NETWORKS = """
docker network create --driver overlay plain
docker network create --driver overlay --opt encrypted sealed
for name in plain sealed; do docker service create --detach --name $name --network $name --mode global busybox; done
docker service update --detach --publish-add 8081:80 sealed
"""
RESTART_DOCKER = "systemctl restart docker"
FLOATING = "192.168.77.100"
# A second machine outside the cluster.
STRANGER = "192.168.77.253"
# Counts probes before and after all other chains, and changes no verdict. Only probes have this source port.
PROBE_PORT = 1999
COUNTERS = f"""nft -f - <<END
table ip probes {{
    chain arrived {{ type filter hook prerouting priority -1000; udp sport {PROBE_PORT} counter; }}
    chain passed {{ type filter hook input priority 1000; udp sport {PROBE_PORT} counter; }}
}}
END"""
PROBE = """perl -MIO::Socket::INET -e '
IO::Socket::INET->new(Proto => "udp", LocalPort => {source}, PeerAddr => "{to}:$_")->send("probe") or die $!
    for {ports}'"""
# Has the effect of ufw-docker for one client: only ufw's route rules admit it.
ROUTES_ONLY = """
iptables -I DOCKER-USER --source {client} --protocol tcp --syn --jump DROP
iptables -I DOCKER-USER --jump ufw-user-forward
"""


class Firewall(NamedTuple):
    """`word` is in its blocks of the page. `enable` starts it without weft's rules."""

    word: str
    enable: str
    close: str
    reopen: str
    # The page says that this has no effect.
    deny_published: str


UFW = Firewall(
    "ufw",
    enable="ufw allow 22/tcp; ufw --force enable",
    close="ufw prepend deny {port}/udp",
    reopen="ufw delete deny {port}/udp",
    deny_published="ufw deny 8080/tcp",
)
FIREWALLD = Firewall(
    "firewall-cmd",
    # The unit is active before the rules are loaded; firewalld answers only afterwards.
    enable="systemctl start firewalld; firewall-cmd --state",
    close="firewall-cmd --permanent --service=weft --remove-port={port}/udp; firewall-cmd --reload",
    reopen="firewall-cmd --permanent --service=weft --add-port={port}/udp; firewall-cmd --reload",
    deny_published="firewall-cmd --add-rich-rule='rule port port=8080 protocol=tcp drop'",
)


def run(weft: Path) -> None:
    fresh = guides.boot(weft)
    hosts.system("ip", "address", "add", f"{STRANGER}/24", "dev", "hosts")
    follow(fresh, UFW, FIREWALLD)
    guides.replace_hosts(fresh)
    follow(fresh, FIREWALLD, UFW)


def follow(fresh: Fresh, firewall: Firewall, other: Firewall) -> None:
    steps = [step for step in shown.steps(PAGE) if other.word not in step.block and RULES not in step.block]
    rules, create, doctor, publish, floating, restrict, admit, join, egress, *only_ufw = steps
    h1, _, h3 = fresh.hosts

    require_equal("probes that pass no firewall", passing(fresh.desk, h3), len(PORTS))
    at_once(lambda host: host.sh(firewall.enable), fresh.hosts)
    require_equal("probes that pass without the rules", passing(h1, h3), 0)
    fresh.desk.refused(create.block, "2377/udp")
    fresh.report(f"{firewall.word}: no cluster forms without the rules")

    at_once(lambda host: host.sh(rules.block), fresh.hosts)
    require_equal("probes that pass between hosts", passing(h1, h3), len(PORTS))
    # Later, weft's own rules drop some of them too.
    require_equal("probes from outside that pass", passing(fresh.desk, h3), 0)
    for step in (create, publish, floating):
        shown.type_step(fresh, step)
    h1.sh(f"{NETWORKS}{firewall.deny_published}")
    require_working(fresh, doctor)
    fresh.report("networks and published ports work, and weft's ports are closed to others")

    require_each_port(fresh, firewall)
    h3.shut_down()
    h3.power_on()
    h4 = guides.new_host(fresh, "h4", 4)
    guides.start(h4)
    h4.sh(rules.block.replace(RESTART_DOCKER, ""))
    require_equal("probes of a host that is not admitted", passing(h4, h1), 0)
    fresh.hosts.append(h4)
    for step in (admit, join):
        shown.type_step(fresh, step)
    if RESTART_DOCKER in rules.block:
        eventually("doctor names the omitted line", lambda: h1.require("weft doctor || true", RESTART_DOCKER))
        h4.sh(RESTART_DOCKER)
    require_working(fresh, doctor)
    fresh.report("the rules survive a reboot, and a fourth host works")

    require_restriction(fresh, restrict)
    require_egress_rule(fresh, egress)
    if firewall is UFW:
        host_port, both_ports = only_ufw
        require_host_port(fresh, host_port)
        require_both_ports(fresh, both_ports)
    else:
        require_host_port(fresh, None)
    h1.sh(admit.block.replace("ufw allow", "ufw delete allow").replace("--add-rich-rule", "--remove-rich-rule"))
    # A member's programs cannot send to the ports of the tunnels.
    require_equal("probes of a host whose rule is deleted", passing(h4, h1, [2377, 4500]), 0)


def passing(sender: Host, receiver: Host, ports: Sequence[int] = PORTS) -> int:
    """Sends a datagram to each of weft's ports, and returns how many pass the receiver's firewall."""

    def count(chain: str) -> int:
        return int(re.findall(r"packets (\d+)", receiver.sh(f"nft list chain ip probes {chain}"))[0])

    receiver.sh(COUNTERS)
    sender.sh(PROBE.format(source=PROBE_PORT, to=receiver.address, ports=", ".join(map(str, ports))))
    eventually("the probes arrive", lambda: require_equal("probes", count("arrived"), len(ports)))
    passed = count("passed")
    receiver.sh("nft delete table ip probes")
    return passed


def request(fresh: Fresh, network: str, to: Host) -> str:
    """Returns a command for h1, whose task on this network then asks that of another host."""
    template = f"{{{{(index .NetworkSettings.Networks \"{network}\").IPAddress}}}}"
    address = fresh.hosts[0].sh(f"docker inspect --format '{template}' {network}.{to.name}").strip()
    return f"docker exec {network}.h1 timeout 2 wget -q -O - http://{address}"


def require_network(fresh: Fresh, network: str, to: Host) -> None:
    h1 = fresh.hosts[0]
    eventually(f"{network} reaches {to.name}", lambda: h1.require(request(fresh, network, to), "RemoteAddr"))


def require_working(fresh: Fresh, doctor: shown.Step) -> None:
    for host in fresh.hosts[1:]:
        for network in ("plain", "sealed"):
            require_network(fresh, network, host)
    for port in (8080, 8081):
        eventually(f"port {port} answers", lambda port=port: engines.require_port(fresh, port))
    eventually("the floating IP answers", lambda: fresh.desk.require(f"curl http://{FLOATING}:8080", "RemoteAddr"))
    holders = [host.name for host in fresh.hosts if host.sh(f"ip -o address show to {FLOATING}")]
    require_equal(f"number of the holders {holders}", len(holders), 1)
    for host in fresh.hosts:
        eventually("no problem is reported", host.require_no_problems)
        require_equal(f"probes from outside that pass on {host.name}", passing(fresh.desk, host), 0)
    shown.type_step(fresh, doctor)


def require_each_port(fresh: Fresh, firewall: Firewall) -> None:
    """Closes one port after the other on h3: its network stops, and the page's check notices."""
    h1, _, h3 = fresh.hosts
    for port, network in NEEDED_BY.items():
        ask = request(fresh, network, h3)
        h3.sh(firewall.close.format(port=port))
        h1.sh(f"! {ask}")
        eventually(f"doctor names {port}", lambda port=port: h1.require("weft doctor || true", str(port)))
        h3.sh(firewall.reopen.format(port=port))
        require_network(fresh, network, h3)
    fresh.report("each port is needed")


def require_restriction(fresh: Fresh, restrict: shown.Step) -> None:
    addresses = [FLOATING, *(host.address for host in fresh.hosts)]
    requests = [f"curl --interface {STRANGER} --max-time 1 http://{address}:8080" for address in addresses]
    for ask in requests:
        eventually("a stranger is served", lambda ask=ask: fresh.desk.require(ask, STRANGER))
    shown.type_step(fresh, restrict)
    for ask in requests:
        eventually("a stranger is not served", lambda ask=ask: fresh.desk.sh(f"! {ask}"))
    engines.require_port(fresh, 8080)
    fresh.report("the label restricts the published port")


def connect(address: str, port: int) -> str:
    """Returns a command for a manager, which succeeds if the task of `web` can connect."""
    return f"docker exec web.1 busybox nc -w 2 {address} {port} -e busybox true"


def require_egress_rule(fresh: Fresh, egress: shown.Step) -> None:
    h1 = fresh.hosts[0]
    with socket.create_server(("", 0)) as server:
        port = server.getsockname()[1]
        h1.sh(connect(STRANGER, port))
        shown.type_step(fresh, egress)
        eventually("the address is denied", lambda: h1.sh(f"! {connect(STRANGER, port)}"))
        h1.sh(connect(engines.CLIENT, port))
    fresh.report("the label restricts a task's egress")


def require_host_port(fresh: Fresh, allow: shown.Step | None) -> None:
    """A task reaches a server on its host: only after `allow`, if the firewall needs that step."""
    h1 = fresh.hosts[0]
    [(host, _)] = engines.containers(fresh, "web")
    host.sh("systemd-run --quiet --service-type forking busybox httpd -p 5432")
    ask = connect(host.address, 5432)
    if allow:
        h1.sh(f"! {ask}")
        shown.type_step(fresh, allow)
    h1.sh(ask)
    h1.sh("docker service update --label-add weft.deny-to=hosts web")
    eventually("the host is denied", lambda: h1.sh(f"! {ask}"))
    fresh.report("a task reaches its host, unless the label denies it")


def require_both_ports(fresh: Fresh, allow: shown.Step) -> None:
    for host in fresh.hosts:
        host.sh(ROUTES_ONLY.format(client=engines.CLIENT))
        fresh.desk.sh(f"! curl --max-time 1 http://{host.address}:8080")
    shown.type_step(fresh, allow)
    engines.require_port(fresh, 8080)
    fresh.report("a route rule with both ports opens the published one on every host")
