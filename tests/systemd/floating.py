"""A floating IP on hosts with systemd, from `weft bootstrap` to `weft uninstall`."""

import itertools
import re
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bootstrap import WEB_SERVER, WEFT, Fresh
from hosts import Failure, Host, eventually

ADDRESS = "192.168.77.100"
# Replies that a hand-over may lose. A failover loses at least 35.
MAY_LOSE = 5


def run(weft: Path) -> None:
    fresh = Fresh(weft, 3)
    desk, hosts = fresh.desk, fresh.hosts
    command = f"{WEFT} bootstrap root@h1 root@h2 root@h3 --floating-ip"
    desk.refused(f"{command} 192.168.77.254", "in use by another machine", "nothing was changed")
    desk.require(f"{command} {ADDRESS}", f"Floating IP {ADDRESS} is held by")
    hosts[0].sh("weft network create web; weft service create site --network web --publish 8080:80")
    serve(hosts)
    first = holder(hosts)
    fresh.report("bootstrap has set up the address")

    ping = start_ping()
    first.sh("systemctl restart weft")
    program = desk.weft.read_bytes()
    desk.weft.with_name("next").write_bytes(program + b"next")
    desk.sh(f"{WEFT} upgrade target/release/next root@h1 root@h2 root@h3")
    require_steady(ping, 0)
    moves = [host.sh("weft events --since 1h --until now").count("is held by") for host in hosts]
    if holder(hosts) is not first or max(moves) > 1:
        raise Failure(f"a restart or an upgrade has moved the address: {moves}")
    fresh.report("a restart and an upgrade move nothing")

    for step in ("systemctl restart systemd-networkd", "networkctl reconfigure eth0"):
        holder(hosts).sh(step)
        holder(hosts)
    fresh.report("the address survives systemd-networkd")

    leaving, ping = holder(hosts), start_ping()
    leaving.shut_down()
    others = [host for host in hosts if host is not leaving]
    require_steady(ping, MAY_LOSE)
    holder(others)
    fresh.report("a shutdown hands the address over")

    with ThreadPoolExecutor() as pool:
        list(pool.map(Host.shut_down, others))
        list(pool.map(Host.power_on, hosts))
    serve(hosts)
    last = holder(hosts)
    fresh.report("the address is back after a reboot of all hosts")

    last.sh("weft uninstall --force")
    if has_address(last):
        raise Failure("the address remains after the removal")
    holder(hosts)


def serve(hosts: list[Host]) -> None:
    for host in hosts:
        host.write("/root/server", WEB_SERVER)
        start = f"weft run --network web --service site --name {host.name}-{host.boots} --detach -- perl /root/server"
        eventually("a backend starts", lambda host=host, start=start: host.sh(start, login=True))


def has_address(host: Host) -> bool:
    return bool(host.sh(f"ip -o address show to {ADDRESS}"))


def holder(hosts: list[Host]) -> Host:
    """Waits until one host has the address and a client outside the cluster is served there."""

    def find() -> Host:
        request = f"exec 3<>/dev/tcp/{ADDRESS}/8080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; grep -q ok <&3"
        is_served = subprocess.run(["timeout", "1", "bash", "-c", request], capture_output=True).returncode == 0
        found = [host for host in hosts if has_address(host)]
        if len(found) != 1 or not is_served:
            raise Failure(f"holders: {[host.name for host in found]}, served: {is_served}")
        return found[0]

    return eventually("one host serves the address", find)


def start_ping() -> subprocess.Popen[str]:
    return subprocess.Popen(["ping", "-i", "0.02", ADDRESS], stdout=subprocess.PIPE, text=True)


def require_steady(ping: subprocess.Popen[str], may_lose: int) -> None:
    ping.send_signal(signal.SIGINT)
    output = ping.communicate()[0]
    answered = [int(number) for number in re.findall(r"bytes from .* icmp_seq=(\d+)", output)]
    # The reply to the last request may be on its way.
    sent = int(output.split(" packets transmitted")[0].split()[-1])
    longest = max(later - earlier - 1 for earlier, later in itertools.pairwise([0, *answered, sent]))
    if longest > may_lose:
        raise Failure(f"{longest} pings in a row were lost: {output[-200:]}")
