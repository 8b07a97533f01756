"""The README's main path, on hosts with Debian's Docker at its defaults."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import base
import hosts
from bootstrap import Fresh, require_nodes
from cluster import readme_blocks
from hosts import Failure, Host, eventually

# Docker's client is part of docker.io; `curl` is for the operator's machine.
PACKAGES = "docker.io,iptables,busybox-static,curl"
# The operator's machine, which is outside the cluster.
CLIENT = "192.168.77.254"
# The first container on Docker's default bridge.
UNPUBLISHED = "172.17.0.2"
ROLES = {"h1": "manager", "h2": "manager", "h3": "worker"}
# Containers of the README, by host.
CONTAINERS = {"h1": "db", "h2": "shell", "h3": "site"}
# Stand-ins for the README's images, since the hosts reach no registry. They handle SIGTERM as the real servers do.
IMAGES = r"""
mkdir -p /root/image/bin /root/image/www/cgi-bin && cd /root/image
cp /bin/busybox bin && for name in sh sleep ping httpd; do ln -s busybox bin/$name; done
printf '#!/bin/sh\nprintf "\\r\\nRemoteAddr: $REMOTE_ADDR:$REMOTE_PORT\\n"\n' >www/cgi-bin/index.cgi
chmod +x www/cgi-bin/index.cgi
image() { tar -c . | docker import --change "CMD [\"/bin/sh\", \"-c\", \"$2\"]" - "$1"; }
image alpine sh
image redis 'trap exit TERM; sleep infinity & wait'
image traefik/whoami 'trap exit TERM; httpd -f -p 0.0.0.0:80 -h /www & wait'
"""


def select() -> None:
    """Selects the file system with Docker for all hosts of this process."""
    base.PACKAGES += f",{PACKAGES}"
    hosts.OPTIONS = hosts.FOR_CONTAINERS


def docker(weft: Path) -> None:
    """Types the README with one worker, checks names and the published port, and reboots all hosts."""
    select()
    fresh = Fresh(weft, 3)
    fresh.desk.write("/root/.curlrc", "silent\nshow-error\nmax-time = 5\n")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.sh(IMAGES), fresh.hosts))
        for host in fresh.hosts:
            host.require("iptables --list-rules FORWARD", "-P FORWARD DROP")
        fresh.hosts[0].sh("docker run --detach --restart always redis")
        type_readme(fresh)
        require_working(fresh, "the README works")
        list(pool.map(Host.shut_down, fresh.hosts))
        list(pool.map(Host.power_on, fresh.hosts))
    require_working(fresh, "all hosts rebooted")
    require_docker_stays_stopped(fresh.hosts[2])


def require_docker_stays_stopped(host: Host) -> None:
    """docker.socket remains active, and would start Docker for any request of the agent."""
    host.sh("systemctl stop docker.service")
    # The agent looks for Docker every second.
    host.require("sleep 3; systemctl show --property ActiveState docker.service", "ActiveState=inactive")


def type_readme(fresh: Fresh) -> None:
    machines = {"your machine": fresh.desk} | {host.name: host for host in fresh.hosts}
    for name, block in readme_blocks():
        machine = machines[name]
        if re.search(r"^(curl|docker exec) ", block, re.MULTILINE):
            # Names and ports reach the other hosts a moment after a container's start, before a user has typed this.
            eventually("the container answers", lambda machine=machine, block=block: machine.sh(block))
        else:
            machine.sh(block, login=True)
        if "weft bootstrap" in block:
            machines["h1"].sh("weft node demote h3")
        for network in re.findall(r"^weft network create (\S+)", block, re.MULTILINE):
            eventually("every Docker has the network", lambda network=network: require_network(fresh, network))


def require_network(fresh: Fresh, network: str) -> None:
    for host in fresh.hosts:
        host.sh(f"docker network inspect {network}")


def require_working(fresh: Fresh, step: str) -> None:
    h1 = fresh.hosts[0]
    eventually(f"{step}: all nodes are ready", lambda: require_nodes(h1, ROLES))
    if not h1.json("network inspect app")["encrypted"]:
        raise Failure("the network is not encrypted")
    for host in fresh.hosts:
        eventually(f"{step}: containers reach each other by name", lambda host=host: require_names(host))
    for host in fresh.hosts:
        eventually(f"{step}: the port answers on {host.name}", lambda host=host: require_port(fresh, host))
    for host in fresh.hosts:
        eventually(f"{step}: no problem is reported", host.require_no_problems)
    require_isolated(fresh, h1)
    fresh.report(step)


def require_names(host: Host) -> None:
    for name in CONTAINERS.values():
        host.sh(f"docker exec {CONTAINERS[host.name]} ping -q -c 1 -W 1 {name}")


def require_port(fresh: Fresh, host: Host) -> None:
    fresh.desk.require(f"curl http://{host.name}:8080", f"RemoteAddr: {CLIENT}:")


def require_isolated(fresh: Fresh, host: Host) -> None:
    """Only its host reaches a container on Docker's own bridge. Docker sets no policy if weft starts first."""
    ping = f"ping -q -c 1 -W 2 {UNPUBLISHED}"
    eventually("the host reaches its container", lambda: host.sh(ping))
    fresh.desk.sh(f"ip route replace {UNPUBLISHED} via {host.address}")
    fresh.desk.refused(ping, "0 received")


ALL = {"docker": docker}
