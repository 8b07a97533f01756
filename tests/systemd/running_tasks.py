"""Upgrades a cluster of the previous release whose tasks run: the README's examples."""

from pathlib import Path

import engines
import package
import stacks
import wire
from bootstrap import WEFT
from engines import containers, require_equal
from hosts import Host, eventually

LIMIT = "/etc/systemd/system/weft.service.d/earlier.conf"
CONTEXT = "docker context create weft --docker host=unix:///run/weft/docker.sock && docker context use weft"
CREATE = (
    "docker network create --driver overlay --opt encrypted app; "
    f"docker service create --detach --name web --network app --replicas 3 --publish {stacks.WEB_PORT}:80 nginx"
)
PANEL = "docker run --detach --restart always --name panel --volume /run/weft/docker.sock:/socket nginx"
PLAIN_PORT = 8090
BOUND = (
    f"docker service create --detach --name bound --publish {PLAIN_PORT}:80 "
    "--mount type=bind,source=/srv,target=/data nginx"
)
REPLICAS = stacks.REPLICAS | {"bound": 1}
DEPLOY = "docker stack deploy --resolve-image never --compose-file /root/stack.yml shop"


def run(weft: Path) -> None:
    fresh = engines.boot(weft, current=True)
    desk, h1 = fresh.desk, fresh.hosts[0]
    earlier = desk.weft.with_name("earlier")
    earlier.write_bytes(package.earlier_program(desk.weft))
    earlier.chmod(0o755)
    for host in fresh.hosts:
        host.write(LIMIT, f"[Service]\nEnvironment=WEFT_PROTOCOL={package.EARLIER_PROTOCOL}\n")
    desk.sh("target/release/earlier bootstrap root@h1 root@h2 root@h3")
    stacks.copy_example(h1)
    h1.sh(f"{CONTEXT}; {CREATE}; {BOUND}; {DEPLOY}; {PANEL}")
    eventually("the tasks run", lambda: engines.require_replicas(h1, "weft", REPLICAS))
    eventually("the ports answer", lambda: [engines.require_port(fresh, port) for port in (8080, 8000)])
    stacks.write_data(fresh)
    [(keeper, _)] = containers(fresh, "shop_db")
    tasks = "docker service ps --quiet $(docker service ls --quiet) | sort"
    before = h1.sh(tasks), [containers(fresh, service) for service in REPLICAS]
    fresh.report(f"{desk.sh('target/release/earlier --version').strip()} runs the stack")

    for host in fresh.hosts:
        host.sh(f"rm {LIMIT}; systemctl daemon-reload")
    upgrade_under_traffic(fresh)
    require_equal("protocols", {row["protocol"] > package.EARLIER_PROTOCOL for row in h1.json("node ls")}, {True})
    # This task's files lie beside those of the running ones, and the planner has seen all when it runs.
    create = "docker service create --detach --name late --mode global --config source=shop_db_ready,mode=0555 nginx"
    h1.sh(create)
    eventually("a new task runs", lambda: engines.require_replicas(h1, "weft", REPLICAS | {"late": 3}))
    engines.inside(fresh, "late", "test -x /shop_db_ready")
    h1.sh("docker service rm late")
    require_equal("tasks", (h1.sh(tasks), [containers(fresh, service) for service in REPLICAS]), before)
    require_equal("the secret", engines.inside(fresh, "shop_app", "cat /run/secrets/db_password"), stacks.PASSWORD)
    fresh.report("upgraded without a new task")
    h1.sh("docker service rm bound")
    denied = "! weft policy check shop_db app:80"
    eventually("the labels apply", lambda: h1.require(denied, "policy service/shop_db denies it"))
    require_socket(h1, "panel")
    require_equal("restarts", h1.sh("docker inspect --format {{.RestartCount}} panel").strip(), "0")
    survive_upgrade(fresh)

    # Only a record can select among these copies.
    engines.at_once(lambda host: host.sh("docker volume create shop_data"), fresh.hosts)
    h1.sh(f"docker stack rm shop; {DEPLOY}")
    eventually("the tasks run again", lambda: stacks.require_running(fresh))
    require_equal("the database's host", [host for host, _ in containers(fresh, "shop_db")], [keeper])
    stacks.require_data(fresh)
    fresh.report("the volumes have kept their records")

    h1.shut_down()
    h1.power_on()
    for name in ("panel", "tool"):
        require_socket(h1, name)
    fresh.report("containers have weft's socket after a reboot")


def upgrade_under_traffic(fresh: engines.Fresh) -> None:
    h1 = fresh.hosts[0]
    require_equal("readable before the upgrade", wire.is_readable(stacks.WEB_PORT), False)
    with wire.requests([stacks.WEB_PORT, 8000]) as answers:
        fresh.desk.sh(f"{WEFT} upgrade {WEFT} root@h1 root@h2 root@h3")
        eventually("no warning", lambda: require_equal("warnings", h1.json("service inspect web")["warnings"], []))
        h1.sh("weft wait --service web")
    require_equal("readable after the upgrade", wire.is_readable(stacks.WEB_PORT), False)
    require_equal("readable without encryption", wire.is_readable(PLAIN_PORT), True)
    engines.inside(fresh, "web", "wget -qO- http://web")
    fresh.report(f"upgraded: {len(answers)} requests, none failed")


def require_socket(host: Host, container: str) -> None:
    pid = f"$(docker inspect --format {{{{.State.Pid}}}} {container})"
    nodes = f"timeout 10 docker --host unix:///proc/{pid}/root/socket node ls"
    eventually(f"{container} sees the cluster", lambda: host.require(nodes, "h3"))


def survive_upgrade(fresh: engines.Fresh) -> None:
    """Replaces both processes of h1 during `docker exec`."""
    h1 = fresh.hosts[0]
    h1.sh("docker run --detach --restart always --name tool --volume /var/run/docker.sock:/socket nginx")
    program = "echo first; until test -e /open; do sleep 0.1; done; echo last; exit 7"
    h1.write("/root/session", f"docker exec tool sh -c '{program}'; echo status $?")
    h1.sh("systemd-run --setenv HOME=/root sh -c 'sh /root/session >/root/output'")
    eventually("the session runs", lambda: h1.require("cat /root/output", "first"))
    before = h1.json("status")["dataplane"]["pid"]
    h1.sh("cd /usr/local/bin; cp weft weft.new; echo >>weft.new; mv weft.new weft; systemctl restart weft")
    replaced = f"test $(readlink /run/weft/dataplane.sock) != dataplane-{before}.sock"
    eventually("another process is active", lambda: h1.sh(replaced))
    h1.sh("docker exec tool sh -c ': >/open'")
    eventually("the session ends", lambda: h1.require("xargs </root/output", "first last status 7"))
    require_socket(h1, "tool")
    fresh.report("a session has survived an upgrade")
