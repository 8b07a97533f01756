"""Types docs/https.md with a real Traefik and pebble as its CA, then drains and loses the proxy's host."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import engines
import hosts
import shown
from bootstrap import WEFT, Fresh
from cluster import REPOSITORY
from engines import CLIENT, require_equal
from hosts import Failure, Host, eventually, system

PAGE = "docs/https.md"
STACK = "deploy/examples/https/stack.yml"
ADDRESS = "192.168.77.100"
SITES = {"shop": "shop.example.com", "blog": "blog.example.com"}
CA = hosts.RUN / "ca"
DIRECTORY = f"https://{CLIENT}:14000/dir"
ROOT = f"https://{CLIENT}:15000/roots/0"
PEBBLE = {
    "listenAddress": f"{CLIENT}:14000",
    "managementListenAddress": f"{CLIENT}:15000",
    "certificate": f"{CA}/api.pem",
    "privateKey": f"{CA}/api.key",
    "httpPort": 80,
    "tlsPort": 443,
}
# By default, pebble sleeps, rejects requests and skips validations at random.
PREDICTABLE = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
# Traefik of conda-forge needs a loader. The stand-in for whoami prints the forwarded address, as the real one does.
IMAGES = r"""
cp --parents --dereference /lib*/ld-linux* /opt/traefik
tar -c -C /opt/traefik . | docker import --change 'ENTRYPOINT ["/traefik"]' - {image}
cd /root/image
echo 'echo "X-Forwarded-For: $HTTP_X_FORWARDED_FOR"' >>www/cgi-bin/index.cgi
tar -c . | docker import --change "CMD $(docker inspect --format '{{{{json .Config.Cmd}}}}' busybox)" - traefik/whoami
"""


def prepare() -> None:
    system(str(REPOSITORY / "tests/run"), "--install", "guides")
    traefik()


def traefik() -> str:
    """Returns the path of the program. The first call downloads it."""
    return subprocess.check_output([REPOSITORY / "tests/cluster/scripts/traefik", "--program"], text=True).strip()


def run(weft: Path) -> None:
    # On a host's own disk, Docker would use the driver vfs, which copies Traefik's 250 MB twice for each container.
    options = [f"--bind-ro={traefik()}:/opt/traefik/traefik", "--tmpfs=/var/lib/docker"]
    fresh = engines.boot(weft, current=True, options=options)
    start_ca(fresh)
    install(fresh)
    *setup, drain, activate = shown.steps(PAGE)
    for step in setup:
        shown.type_step(fresh, step)
    first, original = proxy_host(fresh.hosts), require_sites(fresh)
    fresh.report("the sites answer")

    hold_address(first)
    with moving(fresh, first, fresh.hosts, "drained"):
        shown.type_step(fresh, drain)
    second = proxy_host(fresh.hosts)
    survivors = [host for host in fresh.hosts if host is not second]
    # The first host is still drained, so the proxy gets another empty volume.
    hold_address(second)
    with moving(fresh, second, survivors, "lost"):
        cut_power(second)
    third = proxy_host(survivors)
    require_equal("orders, one for each site and host", orders(), len(SITES) * len(fresh.hosts))

    # The page's h1 may be the lost host.
    third.write("/root/proxy-host", first.name)
    third.sh(f"cd /root\n{activate.block}")
    with moving(fresh, third, survivors, "drained, with certificates on the next one"):
        third.sh(f"docker node update --availability drain {third.name}")
    require_equal("certificates on the first host", require_sites(fresh), original)
    require_equal("orders after the return", orders(), len(SITES) * len(fresh.hosts))


def start_ca(fresh: Fresh) -> None:
    """Starts pebble on the operator's machine, whose curl then trusts only pebble's root. It ends with the case."""
    desk = fresh.desk
    names = desk.root / "etc/hosts"
    names.write_text(f"{names.read_text()}{ADDRESS} {' '.join(SITES.values())}\n")
    # Pebble resolves the sites in this case's mount namespace.
    system("mount", "--bind", str(names), "/etc/hosts")
    CA.mkdir()
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.pem"
    subject = ["-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{CLIENT}"]
    subprocess.run([*request.split(), *subject], cwd=CA, check=True, capture_output=True)
    (CA / "pebble.json").write_text(json.dumps({"pebble": PEBBLE}))
    with (CA / "log").open("w") as log:
        command = ["pebble", "-config", CA / "pebble.json"]
        subprocess.Popen(command, env=hosts.ENVIRONMENT | PREDICTABLE, stdout=log, stderr=log)
    shutil.copy(CA / "api.pem", desk.root / "root")
    eventually("pebble answers", lambda: desk.sh(f"curl --fail --cacert api.pem --output root.pem {ROOT}"))
    with (desk.root / "root/.curlrc").open("a") as options:
        options.write("cacert = /root/root.pem\n")


def install(fresh: Fresh) -> None:
    """Provides what the page requires, and points the unchanged stack at pebble."""
    stack = (REPOSITORY / STACK).read_text()
    fresh.desk.write(f"/root/{STACK}", stack)
    image = stack.split("image: ")[1].split()[0]
    for host in fresh.hosts:
        host.write("/opt/traefik/etc/ssl/certs/ca-certificates.crt", (CA / "api.pem").read_text())
    engines.at_once(lambda host: host.sh(IMAGES.format(image=image)), fresh.hosts)
    # Also for the shell of a held lab.
    hosts.ENVIRONMENT["ACME_SERVER"] = os.environ["ACME_SERVER"] = DIRECTORY
    h1 = fresh.hosts[0]
    h1.write("/root/checked.yml", stack)
    h1.require("docker stack config --compose-file /root/checked.yml", f"caServer={DIRECTORY}\n")
    fresh.desk.sh(f"{WEFT} bootstrap root@h1 root@h2 root@h3")
    for host in fresh.hosts:
        host.sh("docker context create weft --docker host=unix:///run/weft/docker.sock && docker context use weft")
    fresh.report("the cluster runs")


def orders() -> int:
    return (CA / "log").read_text().count("Added order")


def require_sites(fresh: Fresh) -> list[str]:
    """Each name reaches its own service over verified TLS, and HTTP redirects. Returns the certificates."""
    certificates = []
    for site, name in SITES.items():
        # The proxy must not believe a client's header.
        curl = "curl --max-time 1 --header 'X-Forwarded-For: 192.0.2.1'"
        said = fresh.desk.sh(f"{curl} --write-out '%{{certs}}' https://{name}")
        if f"Name: {site}\n" not in said or f"X-Forwarded-For: {CLIENT}\n" not in said:
            raise Failure(f"{name} answers: {said}")
        certificates.append(said.split("BEGIN CERTIFICATE")[1])
        fresh.desk.require(f"{curl} --write-out '%{{redirect_url}}' http://{name}/cart", f"https://{name}/cart")
    return certificates


def proxy_host(candidates: list[Host]) -> Host:
    """Returns the host that runs the proxy, according to the engines."""
    command = "docker --context default ps --quiet --filter label=com.docker.swarm.service.name=proxy_traefik"
    found = [host for host in candidates if host.sh(command)]
    if len(found) != 1:
        raise Failure(f"the proxy runs on {[host.name for host in found]}")
    return found[0]


def hold_address(host: Host) -> None:
    """Moves the floating IP to this host, so that it has to move with the proxy."""
    host.sh(f"weft floating-ip update --node {host.name} {ADDRESS}")
    eventually(f"{host.name} holds the address", lambda: host.require("ip -o address", f" {ADDRESS}/"))
    host.sh(f"weft floating-ip update --all-nodes {ADDRESS}")


def cut_power(host: Host) -> None:
    """Unlike in a shutdown, the host hands nothing over."""
    system("ip", "link", "set", host.slot, "nomaster")
    os.kill(int(host.first), signal.SIGKILL)


@contextmanager
def moving(fresh: Fresh, former: Host, running: list[Host], event: str) -> Iterator[None]:
    """Requires that the proxy leaves its host, and that the sites return by themselves."""

    def require_moved() -> None:
        if proxy_host(running) is former:
            raise Failure(f"the proxy still runs on {former.name}")

    began = time.monotonic()
    yield
    eventually(f"{event}: the proxy moves", require_moved)
    try:
        eventually(f"{event}: the sites answer", lambda: require_sites(fresh))
    except Failure as failure:
        raise Failure(f"{failure}\n{running[0].try_to('docker service logs proxy_traefik').stdout}") from None
    fresh.report(f"the proxy's host is {event}: the sites answer after {time.monotonic() - began:.0f} s")
