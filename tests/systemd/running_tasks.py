"""Upgrades a cluster of protocol 12 whose tasks run."""

from pathlib import Path

import engines
import package
import stacks
from bootstrap import WEFT
from engines import containers, require_equal
from hosts import eventually

LIMIT = "/etc/systemd/system/weft.service.d/earlier.conf"
CONTEXT = "docker context create weft --docker host=unix:///run/weft/docker.sock && docker context use weft"
CREATE = f"docker service create --detach --name web --replicas 3 --publish {stacks.WEB_PORT}:80 nginx"
DEPLOY = "docker stack deploy --resolve-image never --compose-file /root/stack.yml shop"


def run(weft: Path) -> None:
    fresh = engines.boot(weft, current=True)
    desk, h1 = fresh.desk, fresh.hosts[0]
    earlier = desk.weft.with_name("earlier")
    earlier.write_bytes(package.earlier_program(desk.weft))
    earlier.chmod(0o755)
    for host in fresh.hosts:
        host.write(LIMIT, "[Service]\nEnvironment=WEFT_PROTOCOL=12\n")
    desk.sh("target/release/earlier bootstrap root@h1 root@h2 root@h3")
    stacks.copy_example(h1)
    # 0.3.0 cannot execute the stack's health check from a /run with noexec.
    h1.sh("sed -i 's/test: .*/test: [CMD, sh, \\/usr\\/local\\/bin\\/db-ready]/' /root/stack.yml")
    h1.sh(f"{CONTEXT}; {CREATE}; {DEPLOY}")
    eventually("the tasks run", lambda: engines.require_replicas(h1, "weft", stacks.REPLICAS))
    eventually("the ports answer", lambda: [engines.require_port(fresh, port) for port in (8080, 8000)])
    stacks.write_data(fresh)
    [(keeper, _)] = containers(fresh, "shop_db")
    tasks = "docker service ps --quiet $(docker service ls --quiet) | sort"
    before = h1.sh(tasks), [containers(fresh, service) for service in stacks.REPLICAS]
    fresh.report(f"{desk.sh('target/release/earlier --version').strip()} runs the stack")

    h1.require("! docker service update --detach --label-add weft.reschedule=always web 2>&1", "weft.reschedule")

    for host in fresh.hosts:
        host.sh(f"rm {LIMIT}; systemctl daemon-reload")
    desk.sh(f"{WEFT} upgrade {WEFT} root@h1 root@h2 root@h3")
    require_equal("protocols", {row["protocol"] > 12 for row in h1.json("node ls")}, {True})
    # This task's files lie beside those of the running ones, and the planner has seen all when it runs.
    create = "docker service create --detach --name late --mode global --config source=shop_db_ready,mode=0555 nginx"
    h1.sh(create)
    eventually("a new task runs", lambda: engines.require_replicas(h1, "weft", stacks.REPLICAS | {"late": 3}))
    engines.inside(fresh, "late", "test -x /shop_db_ready")
    h1.sh("docker service rm late")
    require_equal("tasks", (h1.sh(tasks), [containers(fresh, service) for service in stacks.REPLICAS]), before)
    require_equal("the secret", engines.inside(fresh, "shop_app", "cat /run/secrets/db_password"), stacks.PASSWORD)
    fresh.report("upgraded without a new task")

    # Only a record can select among these copies.
    engines.at_once(lambda host: host.sh("docker volume create shop_data"), fresh.hosts)
    h1.sh(f"docker stack rm shop; {DEPLOY}")
    eventually("the tasks run again", lambda: stacks.require_running(fresh))
    require_equal("the database's host", [host for host, _ in containers(fresh, "shop_db")], [keeper])
    stacks.require_data(fresh)
    fresh.report("the running tasks have given their volumes a record")
