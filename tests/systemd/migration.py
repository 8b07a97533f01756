"""Types docs/from-swarm.md against a real Swarm. Swarm's load balancing needs IPVS; tests/vm/swarm covers it."""

from pathlib import Path

import engines
from bootstrap import Fresh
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
      placement: {constraints: ["node.hostname ${PLACE:-!= none}", node.role == worker]}
networks: {edge: {external: true}}
volumes: {data: {}}
configs: {settings: {external: true}, own: {file: stack.yml}}
secrets: {key: {external: true}}
"""
DEPLOY = """
cd /root
for host in h2 h3; do docker node update --label-add tier=front --label-add "note=it's a, \\$b" $host; done
docker network create --driver overlay --attachable --label team=web edge
docker network create --driver overlay --internal --opt encrypted --subnet 172.29.5.0/24 vault
head -c 3000 /dev/urandom | docker secret create --label team=db key -
printf 'name={{.Service.Name}}\\n\\n' | docker config create --template-driver golang settings -
PLACE='== h3' docker stack deploy --compose-file stack.yml shop
this=$(docker info --format '{{.Swarm.NodeID}}')
docker tag nginx weft-secret-reader
docker service create --detach --name probe --network host --constraint node.id==$this nginx
# Swarm forgets this task before it has stopped, and its copy fails if the port is still taken.
docker service create --detach --name lazy -p published=8082,target=80,mode=host --stop-grace-period 8s \\
    nginx sleep 1000
"""
REPLICAS = {"shop_web": 2, "shop_db": 1, "probe": 1, "lazy": 1}
# Commands that must print the same in both systems.
COPIED = [
    "node inspect --format '{{.Spec.Labels}} {{.Spec.Availability}} {{.Spec.Role}}' h1 h2 h3",
    "network inspect --format '{{.Labels}} {{.Internal}} {{range .IPAM.Config}}{{.Subnet}}{{end}}' edge vault",
    "secret inspect --format '{{.Spec.Labels}}' key",
    "config inspect --format '{{json .Spec.Data}}' settings",
]


def run(weft: Path) -> None:
    fresh = engines.boot(weft, current=True)
    h1 = fresh.hosts[0]
    start, use, move, back, leave = engines.typed_blocks("docs/from-swarm.md")
    engines.start_swarm(fresh, "worker")
    h1.write("/root/stack.yml", STACK)
    h1.sh(DEPLOY)
    eventually("Swarm runs the stack", lambda: require_replicas(h1, "default", REPLICAS))
    update = "docker --context default service update --detach"
    h1.sh(f"{update} --constraint-rm 'node.hostname == h3' shop_db")
    for host in fresh.hosts:
        host.sh("docker volume create shop_data")
    inside(fresh, "shop_db", "echo 42 >/data/orders")
    before = observe(fresh)
    fresh.report("Swarm runs the stack; all hosts have a volume of its name")

    def require_moved(context: str, step: str) -> None:
        replicas = REPLICAS | dict.fromkeys(["probe", "lazy"], int(context == "weft"))
        eventually(step, lambda: require_replicas(h1, context, replicas))
        require_equal(step, eventually(step, lambda: observe(fresh)), before)
        if context == "weft":
            eventually(step, lambda: require_port(fresh, 8080))
            eventually(step, lambda: inside(fresh, "shop_web", "timeout 2 wget -q -O - http://db"))
        fresh.report(step)

    type_block(fresh, start)
    require_equal("one command", observe(fresh), before)
    require_port(fresh, 8080)
    attempts = h1.sh("docker --host unix:///run/weft/docker.sock service ps --quiet lazy").split()
    require_equal("tasks of lazy", len(attempts), 1)
    require_copied(h1)
    tasks = [containers(fresh, service) for service in REPLICAS]
    type_block(fresh, start)
    type_block(fresh, use)
    require_moved("weft", "weft runs the stack")
    require_equal("containers after repetitions", [containers(fresh, service) for service in REPLICAS], tasks)
    refuse_older_spec(fresh)
    type_block(fresh, back)
    require_moved("default", "the stack has moved back")

    refuse_neighbours(fresh)
    h1.sh(f"{update} --label-add weft.scheduler=unknown shop_web")
    fresh.desk.refused("ssh root@h1 weft migrate shop", "have returned to Swarm")
    require_moved("default", "a refused service has undone the move")
    h1.sh(f"{update} --label-rm weft.scheduler shop_web")
    interrupt(h1)
    type_block(fresh, move)
    require_moved("weft", "an interrupted move is complete")

    tasks = [containers(fresh, service) for service in REPLICAS]
    type_block(fresh, leave)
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
        copied = host.sh(f"docker --host unix:///run/weft/docker.sock {command}")
        require_equal(command, copied, host.sh(f"docker {command}"))
    require_equal("encryption", host.json("network inspect vault")["encrypted"], True)
    growth = [host.json(f"network inspect {name}")["grows"] for name in ("edge", "vault")]
    require_equal("growth", growth, [True, False])
    # The user's image of that name remains.
    require_equal("leftovers", host.sh("docker images; docker ps --all; docker service ls").count("secret-reader"), 1)
    host.require("weft migrate", "No service is left to move")


def refuse_older_spec(fresh: Fresh) -> None:
    """The deployment has changed a constraint, and `--back` would undo that."""
    tasks = containers(fresh, "shop_db")
    fresh.desk.refused("ssh root@h1 weft migrate --back shop", "shop_db: Placement.Constraints", "--back --force")
    require_equal("containers", containers(fresh, "shop_db"), tasks)
    fresh.hosts[0].sh("docker service update --detach --constraint-rm 'node.hostname != none' shop_db")


def refuse_neighbours(fresh: Fresh) -> None:
    h1 = fresh.hosts[0]
    tasks = containers(fresh, "shop_db")
    h1.sh("docker --context default run --detach --name guest --network edge nginx")
    fresh.desk.refused("ssh root@h1 weft migrate shop", "on node h1 would lose its neighbours on network edge")
    h1.sh("weft migrate --force --dry-run shop; docker rm --force guest")
    eventually("Swarm forgets the container", lambda: h1.sh("weft migrate --dry-run shop"))
    require_equal("containers", containers(fresh, "shop_db"), tasks)


def interrupt(host: Host) -> None:
    """Kills the command while the database stops."""
    host.sh("""
        weft migrate shop >/dev/null &
        labels="docker --context default service inspect --format {{.Spec.Labels}} shop_db"
        until $labels | grep -q weft.parked; do kill -0 $!; done
        kill -KILL $!
    """)
    eventually("doctor reports it", lambda: host.require("weft doctor || true", "runs neither in Swarm nor in weft"))
