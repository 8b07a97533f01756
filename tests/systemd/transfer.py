"""Compares weft's transfers of images with `docker save | ssh docker load` and with a registry, in both image stores.

h1 to h3 are managers, and h4 and h5 have no weft. In each round, the leader and h4 build an image of random bytes,
and then change a small layer of it. weft's time runs from `docker service create` or `update` until another manager has
created the task's container.
"""

import json
import os
import re
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import engines
from benchmark import SOCKETS, request, summary
from bootstrap import WEFT, Fresh
from desk import QUICK_SSH, SSH_CONFIG
from hosts import Failure, Host, eventually

ROUNDS = int(os.environ.get("WEFT_ROUNDS", "3"))
MEGABYTES = 500
# Most megabytes that a change of one may send.
CHANGE_LIMIT = 5
COPIES = "/var/lib/weft/images"
REGISTRY = "/usr/bin/docker-registry"
REGISTRY_CONFIG = """
version: 0.1
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: ":5000"}
"""
PUSHED = "h4:5000/large"
STORES = {"classic": False, "containerd": True}
# The hosts' own file system is an overlay, on which Docker could not use its usual driver.
DISKS = [f"--tmpfs={path}" for path in ("/var/lib/docker", "/var/lib/containerd", "/var/lib/registry", COPIES)]
BUILD = f"""
mkdir -p /root/large && cd /root/large && head -c {MEGABYTES}000000 /dev/urandom >data
printf 'FROM scratch\\nCOPY busybox data /\\nCMD ["/busybox", "sleep", "1000"]\\n' >Dockerfile && cp /bin/busybox .
docker build --quiet --tag base . 2>/dev/null && rm data
"""
CHANGE = """
mkdir -p /root/change && cd /root/change && head -c 1000000 /dev/urandom >change
printf 'FROM base\\nCOPY change /\\n' >Dockerfile && docker build --quiet --tag large . 2>/dev/null
"""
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


@dataclass
class Cost:
    seconds: float
    megabytes: float


@dataclass
class Round:
    whole: Cost
    change: Cost


def measure(target: Host, action: Callable[[], object]) -> Cost:
    def received() -> float:
        device = "$(ip -o route get $(getent ahostsv4 h4 | cut -d ' ' -f 1 | head -n 1) | grep -oP 'dev \\K\\S+')"
        return int(target.sh(f"cat /sys/class/net/{device}/statistics/rx_bytes")) / 1e6

    before, began = received(), time.monotonic()
    action()
    return Cost(time.monotonic() - began, received() - before)


def remove_images(*machines: Host) -> None:
    for host in machines:
        host.sh(f"docker system prune --all --force; rm -rf {COPIES}/* /var/lib/registry/*")


def by_peers(source: Host, target: Host) -> Round:
    def push_and_pull() -> None:
        source.sh(f"docker tag large {PUSHED}; docker push {PUSHED}")
        target.sh(f"docker pull {PUSHED}; docker create {PUSHED}")

    source.sh(BUILD + CHANGE)
    whole = measure(target, lambda: source.sh(f"docker save large | ssh {target.name} docker load"))
    # The classic store does not recognise loaded layers in a pull.
    remove_images(target)
    push_and_pull()
    source.sh(CHANGE)
    change = measure(target, push_and_pull)
    remove_images(source, target)
    return Round(whole, change)


def by_weft(source: Host, target: Host, third: Host) -> Round:
    def containers(count: int) -> None:
        found = request(target, SOCKETS["Swarm"], "GET", "/containers/json?all=1")
        engines.require_equal("containers", len(found), count)

    def release(number: int, command: str) -> Cost:
        def deploy() -> None:
            source.sh(f"{DOCKER} service {command}")
            eventually("the task has its container", lambda: containers(number))

        source.sh(CHANGE)
        cost = measure(target, deploy)
        digest = source.sh("md5sum </root/change/change").split()[0]
        eventually("the task runs", lambda: source.require(f"{DOCKER} exec large.1 /busybox md5sum /change", digest))
        # Each has a configuration and two layers.
        eventually("the third manager has its copy", lambda: third.require(f"ls {COPIES}/*/* | wc -l", f"{3 * number}"))
        return cost

    source.sh(BUILD)
    whole = release(1, f"create -d --name large --stop-signal KILL --constraint node.hostname=={target.name} large")
    change = release(2, "update -d --image large large")
    if change.megabytes > CHANGE_LIMIT:
        raise Failure(f"a change of 1 MB has sent {change.megabytes:.1f} MB")
    source.sh(f"{DOCKER} service rm large")
    eventually("the containers are removed", lambda: containers(0))
    remove_images(source, target, third)
    return Round(whole, change)


def row(subject: str, ours: list[Cost], theirs: list[Cost]) -> str:
    own, peer = ([cost.seconds for cost in costs] for costs in (ours, theirs))
    sizes = " | ".join(f"{max(cost.megabytes for cost in costs):.1f}" for costs in (ours, theirs))
    ratio = statistics.median(own) / statistics.median(peer)
    return f"| {subject} | {summary(own)} | {summary(peer)} | {ratio:.2f} | {sizes} |"


def use_store(fresh: Fresh, is_containerd: bool) -> None:
    settings = {"features": {"containerd-snapshotter": is_containerd}, "insecure-registries": ["h4:5000"]}
    for host in fresh.hosts:
        host.write("/etc/docker/daemon.json", json.dumps(settings))
    engines.at_once(lambda host: host.sh("systemctl restart docker"), fresh.hosts)
    for host in fresh.hosts:
        host.require("docker info --format {{.Driver}}", "overlayfs" if is_containerd else "overlay2")


def term(manager: Host) -> str:
    """Returns Raft's term, which every election raises."""
    return manager.sh("curl --silent http://127.0.0.1:9100/metrics | sed -n 's/^weft_raft_term //p' | grep .").strip()


def run(weft: Path) -> None:
    fresh = engines.boot(weft, current=True, count=5, options=[*DISKS, f"--bind-ro={REGISTRY}"])
    managers, (plain_source, plain_target) = fresh.hosts[:3], fresh.hosts[3:]
    plain_source.write("/root/.ssh/config", SSH_CONFIG + QUICK_SSH)
    plain_source.write("/root/.ssh/id_ed25519", fresh.desk.sh("cat .ssh/id_ed25519"), 0o600)
    plain_source.write("/root/registry.yml", REGISTRY_CONFIG)
    plain_source.sh(f"systemd-run {REGISTRY} serve /root/registry.yml")
    for host in managers:
        host.write("/etc/weft/weft.toml", 'metrics = "127.0.0.1:9100"\n')
    fresh.desk.sh(f"{WEFT} bootstrap root@h1 root@h2 root@h3")
    rows = []
    for store, is_containerd in STORES.items():
        use_store(fresh, is_containerd)
        leader = managers[0].sh(f"{DOCKER} node ls --format '{{{{.ManagerStatus}}}} {{{{.Hostname}}}}' | grep Leader")
        managers.sort(key=lambda host: host.name not in leader)
        agents, first_term = [Agent(host) for host in managers], term(managers[0])
        ours, theirs = [], []
        for _ in range(ROUNDS):
            ours.append(by_weft(*managers))
            theirs.append(by_peers(plain_source, plain_target))
            fresh.report(f"{store}: weft {ours[-1]}, peers {theirs[-1]}")
        growth = " + ".join(f"{agent.growth():.0f}" for agent in agents)
        elections = int(term(managers[0])) - int(first_term)
        fresh.report(f"{store}: the agents grew by {growth} MB, and had {elections} elections")
        rows.append(row(f"{store}, whole, beside ssh", [it.whole for it in ours], [it.whole for it in theirs]))
        rows.append(row(f"{store}, 1 MB, beside a registry", [it.change for it in ours], [it.change for it in theirs]))
    print(f"| seconds, median (range) of {ROUNDS} | weft | peer | ratio | weft, MB | peer, MB |")
    print("|---|---|---|---|---|---|", *rows, sep="\n")
