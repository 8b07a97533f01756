#!/usr/bin/python3
"""Serves the page with seeded, generated data, for work on its appearance and for tests of large clusters.

    tests/cluster/scripts/ui/generated.py [small|large|flat|wide|empty] [HOSTS]

`large` has 50 hosts and 1,000 containers in stacks; `flat` has as many on one network. `wide` has 200 hosts, or
HOSTS, and pairs in every state. Any token is accepted.
"""

import itertools
import json
import random
import sys
import time
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ASSETS = Path(__file__).resolve().parents[4] / "agent/ui/assets"
STACKS = "ads auth billing blog cart catalog chat crm docs geo mail media orders reviews search stock wiki".split()
TRACE = {
    "explanation": ["db is a service on back: 10.0.2.2, 1 of 1 backends ready."],
    "hops": [
        dict(node="h1", place="container api.1", answer=False, result="sent to 10.0.2.2:5432, balanced to db.1"),
        dict(node="h1", place="network back", answer=False, result="forwarded to the tunnel"),
        dict(node="h1", place="tunnel", answer=False, result="sent to h2 (192.0.2.2:4789)"),
        dict(node="h2", place="host", answer=False, result="DROPPED by table inet fw, chain in, rule 3"),
    ],
    "warnings": [],
    "verdict": {
        "outcome": "dropped",
        "node": "h2",
        "place": "host",
        "message": "api does not reach db:5432: the firewall of h2 drops the tunnel's packets",
        "remedy": "allow 4789/udp from 192.0.2.1; `nft -a list chain inet fw in` on h2 shows the rule",
    },
}
# Part of the names of tasks' endpoints.
TASK_ID = "xxiqv7gyi52itqeh"


class Cluster:
    """Responses of the routes below /api, as attributes, with the fields of agent/ui/types.d.ts."""

    def __init__(self, hosts: int, down: int = 0) -> None:
        self.random = random.Random(1)
        self.nodes = [
            dict(id=f"id{n}", name=f"h{n}", narrow_paths={},
                 role="manager" if n <= 3 else "worker", leader=n == 1, availability="active",
                 status="down" if n == down else "ready", addr=f"192.0.2.{n}:2377", data_path_addr=f"192.0.2.{n}",
                 underlay_mtu=1500, version="0.2.0", labels={"rack": str(n // 10)}, warnings=[])
            for n in range(1, hosts + 1)
        ]
        self.status = dict(name="h1", cluster="generated", role="manager", leader="h1", locked=False, revision=1,
                           managers=dict(total=3, reachable=3, needed=2), tasks=dict(running=0, desired=0),
                           unexamined=[dict(node=f"h{down}", reason="down")] if down else [])
        self.flows = dict(recorded_ms=720_000, nodes=hosts - bool(down), warnings=[], flows=[])
        self.networks, self.services, self.endpoints, self.findings, self.events = [], [], [], [], []
        self.policies, self.volumes = [], []
        # Fields that differ from those of a working path, by the sorted names of its ends.
        self.paths = {}
        # The hosts that do not report their paths, and the hosts of each request for paths.
        self.silent, self.asked = set(), []
        self.event("cluster", "resync", None, None, "the agent was not running")

    def address(self, name: str) -> str:
        """Allocates an address, and creates the network if necessary."""
        names = [network["name"] for network in self.networks]
        index = (names + [name]).index(name)
        if name not in names:
            self.networks.append(dict(id=name, name=name, driver="overlay", vni=4097 + index, mtu=1450, labels={},
                                      encrypted=name not in ("front", "proxy"), warnings=[],
                                      subnets=[dict(cidr=f"10.{index}.0.0/16", used=1)]))
        subnet = self.networks[index]["subnets"][0]
        subnet["used"] += 1
        return f"10.{index}.{subnet['used'] // 256}.{subnet['used'] % 256}"

    def container(self, name: str, networks: list[str], service: str | None = None, healthy: bool = True) -> dict:
        """Adds a container, and returns its task."""
        node = self.random.choice(self.nodes)
        host, backend = node["name"], "ready" if healthy else "unhealthy"
        task = name if service else None
        own = f"{name.replace('.', '-')}-{TASK_ID}" if task else name
        for network in networks:
            address = self.address(network)
            self.endpoints.append(dict(id=address, name=own, network=network, node=host, node_id=host, netns=name,
                                       ipv4=address, service=service, state=node["status"], labels={},
                                       backend=service and backend, task=task, kind={"type": "docker"}))
            self.event("endpoint", "created", own, host, None, network=(None, network), address=(None, address))
            self.events[-1]["task"] = task
        reason = "its host is down" if node["status"] == "down" else None if healthy else "the health check fails"
        if reason:
            self.event("task", "changed", name, host, reason, state=("running", "failed"))
        state = "failed" if reason else "running"
        return dict(id=name, name=name, service=service, node=host, desired="running", current_state=state,
                    reason=reason, host_ports=[], image="shop:2@sha256:0a1b", created_ms=(time.time() - 36_000) * 1000)

    def service(self, name: str, replicas: int, networks: list[str], failing: int = 0, publish: int = 0) -> None:
        vips = [dict(name=network, vip=self.address(network)) for network in networks]
        tasks = [self.container(f"{name}.{n + 1}", networks, name, n >= failing) for n in range(replicas)]
        counts = dict(running=sum(task["current_state"] == "running" for task in tasks), desired=replicas)
        for key, count in counts.items():
            self.status["tasks"][key] += count
        ports = [dict(published=publish, target=publish, protocol="tcp", mode="ingress")] if publish else []
        stack = name.split("_")[0] if "_" in name else None
        self.services.append(dict(id=name, name=name, networks=vips, ports=ports, labels={"team": "shop"}, warnings=[],
                                  workload=dict(mode="replicated", tasks=tasks, warnings=[], image="shop:2",
                                                stack=stack, completed=None, **counts)))
        if failing:
            self.finding("error" if failing == replicas else "warning", "tasks", None,
                         f"service {name}: the health check fails for {failing} of {replicas} tasks",
                         f"`docker service ps --no-trunc {name}` shows the reason")

    def flow(self, client: str, server: str, port: int, rate: float, answered: bool = True) -> None:
        """Adds a flow between services, or between peers of the form KIND:NAME."""
        source, target = (dict(kind=kind or "service", name=name)
                          for kind, _, name in (client.rpartition(":"), server.rpartition(":")))
        network = next((item["networks"][0]["name"] for item in self.services if item["name"] == server), None)
        rate = int(rate * self.random.uniform(0.7, 1.3))
        self.flows["flows"].append({"from": source, "to": target} | dict(
            network=None if source["kind"] == "outside" else network, protocol="tcp", port=port, bytes_per_s=rate,
            connections=rate // 900 + 3, sent_bytes=rate * 90 + 180, returned_bytes=(rate * 630 + 7000) * answered,
            unanswered=3 * (not answered), refused=0, failed_s=None if answered else 0, idle_s=0 if rate else 300))
        self.flows["flows"].sort(key=lambda flow: -flow["sent_bytes"])

    def deny(self, client: str, server: str, port: int, network: str, idle_s: int = 0, audited: bool = False) -> None:
        ends = {"from": dict(kind="service", name=client), "to": dict(kind="service", name=server)}
        denial = dict(network=network, protocol="tcp", port=port, policy="guard", audited=audited, idle_s=idle_s)
        self.flows.setdefault("denials", []).append(ends | denial)

    def break_pair(self, one: str, other: str) -> None:
        self.paths[one, other] = dict(plain="blocked")
        self.finding("error", "tunnel", None, f"no VXLAN packets pass between {one} and {other}",
                     "permit 4789/udp in the firewalls of both hosts", cause="tunnel-blocked", pairs=[[one, other]],
                     nodes=[one, other])

    def report(self, name: str) -> dict:
        """Returns the answer of a host about its paths."""
        if name in self.silent:
            return dict(node=name, paths=[], error=f"node {name} does not report its paths: timed out")
        paths = [dict(to=node["name"], plain="working", rtt_us=180 + (index * 37 + len(name) * 91) % 400)
                 | self.paths.get((min(name, node["name"]), max(name, node["name"])), {})
                 for index, node in enumerate(self.nodes) if node["name"] != name]
        return dict(node=name, paths=paths, error=None)

    def finding(self, severity: str, check: str, node: str | None, message: str, remedy: str, **more) -> None:
        self.findings.append(dict(severity=severity, check=check, node=node, message=message, remedy=remedy,
                                  cause="other", nodes=[node] if node else []) | more)
        self.findings.sort(key=lambda finding: finding["severity"])

    def event(self, kind: str, action: str, name: str | None, node: str | None, reason: str | None, **changes) -> None:
        self.status["revision"] += 1
        stamp = time.strftime("%FT%TZ", time.gmtime(1_790_000_000 + 7 * self.status["revision"]))
        fields = [dict(field=field, old=old, new=new) for field, (old, new) in changes.items()]
        event = dict(type=kind, action=action, id=name, name=name, time=stamp, node=node, reason=reason, changes=fields)
        self.events = [*self.events[-499:], event]


def small() -> Cluster:
    cluster = Cluster(3)
    cluster.service("traefik", 3, ["front"], publish=443)
    for name in ["storefront", "api", "admin"]:
        cluster.service(name, 1 if name == "admin" else 3, ["front", "back"])
    for name in ["cache", "db", "search", "orders"]:
        cluster.service(name, 1 if name == "db" else 2, ["back"])
    cluster.service("payments", 3, ["back"], failing=1)
    cluster.container("backup", ["back"])
    for flow in [
        ("outside:outside", "traefik", 443, 24e6), ("traefik", "storefront", 3000, 15e6), ("traefik", "api", 80, 6e6),
        ("traefik", "admin", 80, 2e4), ("storefront", "cache", 6379, 4e6), ("storefront", "search", 9200, 7e5),
        ("api", "orders", 80, 2e6), ("api", "payments", 80, 9e4), ("admin", "orders", 80, 6e3),
        ("orders", "db", 5432, 3e6), ("payments", "address:203.0.113.7", 443, 4e4), ("container:backup", "db", 5432, 0),
    ]:
        cluster.flow(*flow)
    lists = dict(selectors=["service=db"], allow_from=["service=orders,port=5432", "name=backup"], allow_to=["none"])
    cluster.policies.append(dict(name="guard", service=None, selected=1,
                                 rules=dict(deny_from=[], deny_to=[], audit=False, **lists)))
    cluster.volumes.append(dict(name="db-data", node="h2", services=["db"], state="present", old_copies=["h1"]))
    return cluster


def large() -> Cluster:
    cluster = Cluster(50, down=37)
    cluster.service("traefik", 14, ["proxy"], publish=443)
    cluster.flow("outside:outside", "traefik", 443, 4e8)
    for index, stack in enumerate(STACKS):
        for role, replicas in dict(web=12, api=16, worker=14, indexer=6, cache=3, queue=3, db=3, cron=1).items():
            failing = {"billing_db": 3, "media_worker": 4}.get(f"{stack}_{role}", 0)
            cluster.service(f"{stack}_{role}", replicas, [stack] + ["proxy"] * (role in ("web", "api")), failing)
        rate = 10 ** cluster.random.uniform(4, 8)
        cluster.flow("traefik", f"{stack}_web", 80, rate)
        for client, server, port in [("web", "api", 80), ("api", "db", 5432), ("api", "cache", 6379),
                                     ("api", "queue", 5672), ("worker", "queue", 5672), ("indexer", "db", 5432)]:
            answered = (stack, server) != ("billing", "db")
            cluster.flow(f"{stack}_{client}", f"{stack}_{server}", port, rate / 3 if answered else 60, answered)
        if index % 3 == 2:
            cluster.flow(f"{stack}_api", "auth_api", 80, rate / 20)
            cluster.flow(f"{stack}_worker", f"address:203.0.113.{index}", 443, rate / 50)
    cluster.nodes[20]["availability"] = "drain"
    cluster.flows["warnings"].append(dict(node="h37", message="the node is down"))
    cluster.finding("error", "node", "h37", "the node is down", "run `systemctl status weft` on that host")
    cluster.finding("warning", "mtu", "h12", "the path has an MTU of 1400, not 1500", "raise the MTU of the path")
    return cluster


def flat() -> Cluster:
    """Returns the worst case of the map: no groups, long names, and random flows with cycles."""
    cluster = Cluster(50)
    names = [f"a-container-with-a-long-name-{n}" for n in range(1000)]
    for name in names:
        cluster.container(name, ["all"])
        cluster.flow(f"container:{name}", f"container:{cluster.random.choice(names[:60])}", 80, 1e4)
    return cluster


def wide(hosts: int = 200) -> Cluster:
    cluster = Cluster(hosts, down=hosts * 2 // 3)
    for name in ["shop_web", "shop_db", "blog_web"]:
        cluster.service(name, 6, [name.split("_")[0]])
    names = [node["name"] for node in cluster.nodes]
    # The last hosts are at two sites behind NAT.
    sites = names[-hosts // 10:], names[-hosts // 5:-hosts // 10]
    for one, other in itertools.product(*sites):
        cluster.paths[min(one, other), max(one, other)] = dict(
            plain=None, encrypted="working", relay="h1", rtt_us=31_400, nat=[one, other], address="192.0.2.1:4500")
    cluster.break_pair(*sorted([names[hosts // 8], names[hosts // 2]]))
    cluster.paths[tuple(sorted([names[1], names[hosts // 3 + 1]]))] = dict(plain="lossy")
    return cluster


def empty() -> Cluster:
    return Cluster(3)


class Handler(SimpleHTTPRequestHandler):
    def __init__(self, *arguments) -> None:
        super().__init__(*arguments, directory=ASSETS)

    def do_GET(self) -> None:
        if self.path.startswith("/api/"):
            self.respond(vars(self.server.cluster).get(self.path.removeprefix("/api/")))
        else:
            super().do_GET()

    def do_POST(self) -> None:
        body, cluster = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), self.server.cluster
        if self.path == "/api/paths":
            cluster.asked.append(body)
            self.respond([cluster.report(name) for name in body])
        else:
            self.respond(TRACE)

    def respond(self, value: object) -> None:
        self.send_response(502 if value is None else 200)
        self.end_headers()
        failure = dict(code="unavailable", message="no agent listens on the socket")
        self.wfile.write(json.dumps(failure if value is None else value).encode())

    def end_headers(self) -> None:
        self.send_header("Content-Security-Policy", "default-src 'self'")
        self.send_header("Cache-Control", "no-cache")
        super().end_headers()

    def log_message(self, *_) -> None:
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.cluster = cluster
        self.url = f"http://127.0.0.1:{self.server_port}/#token=00"

    def handle_error(self, *arguments) -> None:
        # A browser that leaves the page closes its connections.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(*arguments)


if __name__ == "__main__":
    generate = dict(small=small, large=large, flat=flat, wide=wide, empty=empty).get((sys.argv + ["small"])[1])
    server = Server(generate(*map(int, sys.argv[2:]))) if generate else sys.exit(__doc__)
    print(server.url, flush=True)
    server.serve_forever()
