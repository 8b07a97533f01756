"""Compares the transfer of an image by weft with `docker save | ssh docker load`, in both image stores.

h1 to h3 are managers, and h4 and h5 have no weft. The leader and h4 build an image of random bytes, and change its
label for each round. weft's time runs from `docker service create` until another manager has created the task's
container.
"""

import json
import os
import re
import statistics
import time
from collections.abc import Callable
from pathlib import Path

import engines
from benchmark import SOCKETS, request, summary
from bootstrap import WEFT, Fresh
from desk import QUICK_SSH, SSH_CONFIG
from hosts import Host, eventually

ROUNDS = int(os.environ.get("WEFT_ROUNDS", "3"))
MEGABYTES = 500
STORES = {"classic": False, "containerd": True}
# The hosts' own file system is an overlay, on which Docker could not use its usual driver.
DISKS = ["--tmpfs=/var/lib/docker", "--tmpfs=/var/lib/containerd"]
BUILD = f"""
mkdir -p /root/large && cd /root/large && head -c {MEGABYTES}000000 /dev/urandom >data
printf 'FROM scratch\\nCOPY busybox data /\\nCMD ["/busybox", "sleep", "1000"]\\n' >Dockerfile && cp /bin/busybox .
docker build --quiet --tag base . 2>/dev/null && rm data
"""
REBUILD = 'printf "FROM base\\nLABEL built=$(date +%N)" | docker build --quiet --tag large - 2>/dev/null'
DOCKER = f"docker --host unix://{SOCKETS['weft']}"


class Agent:
    """The memory of a host's agent, in MB."""

    def __init__(self, host: Host) -> None:
        pid = host.sh("systemctl show --value --property MainPID weft").strip()
        self.proc = Path(f"/proc/{host.first}/root/proc/{pid}")
        self.before = self.read("VmRSS")
        # Resets the peak (proc_pid_clear_refs(5)).
        (self.proc / "clear_refs").write_text("5")

    def read(self, key: str) -> float:
        [kibibytes] = re.findall(rf"{key}:\s*(\d+)", (self.proc / "status").read_text())
        return int(kibibytes) * 1024 / 1e6

    def growth(self) -> float:
        return self.read("VmHWM") - self.before


def timed(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def remove_images(*machines: Host) -> None:
    for host in machines:
        host.sh("docker image prune --all --force")


def by_ssh(source: Host, target: Host) -> float:
    source.sh(REBUILD)
    seconds = timed(lambda: source.sh(f"docker save large | ssh {target.name} docker load"))
    remove_images(target)
    return seconds


def by_weft(source: Host, target: Host, third: Host) -> float:
    def containers(count: int) -> None:
        found = request(target, SOCKETS["Swarm"], "GET", "/containers/json?all=1")
        engines.require_equal("containers", len(found), count)

    def deploy() -> None:
        options = f"--detach --stop-signal KILL --constraint node.hostname=={target.name}"
        source.sh(f"{DOCKER} service create --name large {options} large")
        eventually("the task has its container", lambda: containers(1))

    source.sh(REBUILD)
    seconds = timed(deploy)
    eventually("the task runs", lambda: source.require(f"{DOCKER} exec large.1 /busybox ls -l /data", f"{MEGABYTES}"))
    eventually("the third manager has its copy", lambda: third.require("docker images", "weft.internal/large"))
    source.sh(f"{DOCKER} service rm large")
    eventually("the container is removed", lambda: containers(0))
    remove_images(target, third)
    return seconds


def use_store(fresh: Fresh, is_containerd: bool) -> None:
    for host in fresh.hosts:
        host.write("/etc/docker/daemon.json", json.dumps({"features": {"containerd-snapshotter": is_containerd}}))
    engines.at_once(lambda host: host.sh("systemctl restart docker"), fresh.hosts)
    for host in fresh.hosts:
        host.require("docker info --format {{.Driver}}", "overlayfs" if is_containerd else "overlay2")


def term(manager: Host) -> str:
    """Returns Raft's term, which every election raises."""
    return manager.sh("curl --silent http://127.0.0.1:9100/metrics | sed -n 's/^weft_raft_term //p' | grep .").strip()


def run(weft: Path) -> None:
    fresh = engines.boot(weft, current=True, count=5, options=DISKS)
    managers, (plain_source, plain_target) = fresh.hosts[:3], fresh.hosts[3:]
    plain_source.write("/root/.ssh/config", SSH_CONFIG + QUICK_SSH)
    plain_source.write("/root/.ssh/id_ed25519", fresh.desk.sh("cat .ssh/id_ed25519"), 0o600)
    for host in managers:
        host.write("/etc/weft/weft.toml", 'metrics = "127.0.0.1:9100"\n')
    fresh.desk.sh(f"{WEFT} bootstrap root@h1 root@h2 root@h3")
    rows = []
    for store, is_containerd in STORES.items():
        use_store(fresh, is_containerd)
        leader = managers[0].sh(f"{DOCKER} node ls --format '{{{{.ManagerStatus}}}} {{{{.Hostname}}}}' | grep Leader")
        managers.sort(key=lambda host: host.name not in leader)
        engines.at_once(lambda host: host.sh(BUILD), [managers[0], plain_source])
        agents, first_term = [Agent(host) for host in managers], term(managers[0])
        ours, theirs = [], []
        for _ in range(ROUNDS):
            ours.append(by_weft(*managers))
            theirs.append(by_ssh(plain_source, plain_target))
            fresh.report(f"{store}: weft {ours[-1]:.2f} s, ssh {theirs[-1]:.2f} s")
        remove_images(managers[0], plain_source)
        ratio = statistics.median(ours) / statistics.median(theirs)
        growth = " + ".join(f"{agent.growth():.0f}" for agent in agents)
        elections = int(term(managers[0])) - int(first_term)
        rows.append(f"| {store} | {summary(ours)} | {summary(theirs)} | {ratio:.2f} | {growth} | {elections} |")
    print(f"| store; seconds, median (range) of {ROUNDS} | weft | ssh | ratio | growth of agents, MB | elections |")
    print("|---|---|---|---|---|---|", *rows, sep="\n")
