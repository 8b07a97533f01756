"""Types docs/from-swarm.md against a real Swarm. Swarm's load balancing needs IPVS; tests/vm/swarm covers it."""

import re
import shutil
from pathlib import Path

import engines
from bootstrap import Fresh
from cluster import REPOSITORY
from engines import containers, inside, require_equal, require_port, require_replicas, type_block
from hosts import Host, eventually

# Only its volume ties `db` to a host. It takes a while to stop, and fails for good if another one uses the volume.
STACK = """
version: "3.8"
services:
  web:
    image: nginx
    networks: [default, edge]
    ports: ["8080:80", {published: 8081, target: 80, mode: host}]
    configs: [settings, own]
    deploy:
      mode: global
      placement: {constraints: [node.labels.tier == front]}
  db:
    image: redis
    command: [sh, -ec, "mkdir /data/lock; trap 'sleep 3; rmdir /data/lock' TERM; httpd -f -h /www & wait"]
    secrets: [key]
    volumes: ["data:/data"]
    deploy:
      restart_policy: {condition: none}
      placement: {constraints: ["node.hostname ${PLACE:-!= none}"]}
networks: {edge: {external: true}}
volumes: {data: {}}
configs: {settings: {external: true}, own: {file: stack.yml}}
secrets: {key: {external: true}}
"""
PINNED = "export PLACE='== h3'"
DEPLOY = f"""
cd /root
for host in h2 h3; do docker node update --label-add tier=front --label-add "note=it's a, \\$b" $host; done
docker network create --driver overlay --attachable --label team=web edge
docker network create --driver overlay --internal --opt encrypted vault
head -c 3000 /dev/urandom | docker secret create --label team=db key -
printf 'name={{{{.Service.Name}}}}\\n\\n' | docker config create --template-driver golang settings -
{PINNED}
docker stack deploy --compose-file stack.yml shop
"""
REPLICAS = {"shop_web": 2, "shop_db": 1}
# Commands that must print the same in both systems.
COPIED = [
    "node inspect --format '{{.Spec.Labels}} {{.Spec.Availability}}' h1 h2 h3",
    "network inspect --format '{{.Labels}} {{.Internal}}' edge vault",
    "secret inspect --format '{{.Spec.Labels}}' key",
    "config inspect --format '{{json .Spec.Data}}' settings",
]


def run(weft: Path) -> None:
    fresh = engines.boot(weft)
    h1 = fresh.hosts[0]
    start, copy, move, leave, use = engines.typed_blocks("docs/from-swarm.md")
    engines.start_swarm(fresh)
    h1.write("/root/stack.yml", STACK)
    shutil.copy(REPOSITORY / "deploy/examples/copy-from-swarm", h1.root / "root")
    h1.sh(DEPLOY)
    eventually("Swarm runs the stack", lambda: require_replicas(h1, "default", REPLICAS))
    inside(fresh, "shop_db", "echo 42 >/data/orders")
    before = observe(fresh)
    fresh.report("Swarm runs the stack")

    def require_moved(context: str, step: str) -> None:
        eventually(step, lambda: require_replicas(h1, context, REPLICAS))
        require_equal(step, eventually(step, lambda: observe(fresh)), before)
        if context == "weft":
            eventually(step, lambda: require_port(fresh, 8080))
            eventually(step, lambda: inside(fresh, "shop_web", "timeout 2 wget -q -O - http://db"))
        fresh.report(step)

    type_block(fresh, start)
    type_block(fresh, copy)
    require_copied(h1)
    require_moved("default", "labels, networks, configs and secrets are copied")
    type_block(fresh, move)
    require_moved("weft", "weft runs the stack")
    back = re.sub("default|weft", lambda name: "weft" if name[0] == "default" else "default", move)
    type_block(fresh, back.replace("\n", f"\n{PINNED}\n", 1))
    require_moved("default", "the stack has moved back")
    type_block(fresh, move)
    require_moved("weft", "weft runs the stack again")

    tasks = [containers(fresh, service) for service in REPLICAS]
    type_block(fresh, leave)
    type_block(fresh, use)
    require_moved("weft", "Swarm is removed")
    for host in fresh.hosts:
        eventually("no problem is reported", host.require_no_problems)
    require_equal("containers", [containers(fresh, service) for service in REPLICAS], tasks)
    ask = "docker run --rm --network edge alpine timeout 2 wget -q -O - http://shop_web"
    eventually("the network has its name in Docker", lambda: fresh.hosts[1].sh(ask))


def observe(fresh: Fresh) -> list[object]:
    """Returns what a move must keep."""
    return [
        {service: [host.name for host, _ in containers(fresh, service)] for service in REPLICAS},
        inside(fresh, "shop_db", "sha256sum /data/orders /run/secrets/key"),
        inside(fresh, "shop_web", "sha256sum /settings /own"),
        fresh.desk.sh("curl http://h2:8081").rpartition(":")[0],
    ]


def require_copied(host: Host) -> None:
    for command in COPIED:
        require_equal(command, host.sh(f"docker --context weft {command}"), host.sh(f"docker {command}"))
    require_equal("encryption", host.json("network inspect vault")["encrypted"], True)
    require_equal("a second run", host.sh("sh /root/copy-from-swarm"), "node h1\nnode h2\nnode h3\n")
