"""Hosts with Docker at its defaults: that of Debian 12, or a current one."""

import re
import subprocess
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import base
import hosts
from bootstrap import Fresh
from cluster import REPOSITORY
from hosts import Failure, Host

# Docker's client is part of docker.io; `curl` is for the operator's machine, and Redis for an image.
PACKAGES = "docker.io,iptables,busybox-static,curl,redis-tools"
# The operator's machine, which is outside the cluster.
CLIENT = "192.168.77.254"
# Stand-ins for the documents' images, since the hosts reach no registry. They handle SIGTERM as the real servers do.
IMAGES = r"""
mkdir -p /root/image/bin /root/image/www/cgi-bin && cd /root/image
cp /bin/busybox bin && for name in sh sleep ping httpd cat wget timeout; do ln -s busybox bin/$name; done
cat >www/cgi-bin/index.cgi <<'END'
#!/bin/sh
printf "\r\n${WHOAMI_NAME:+Name: $WHOAMI_NAME\n}RemoteAddr: $REMOTE_ADDR:$REMOTE_PORT\n"
END
printf '#!/bin/sh\n[ "$MYSQL_PWD" ]\n' >bin/mariadb
chmod +x www/cgi-bin/index.cgi bin/mariadb
server='trap exit TERM; httpd -f -p 0.0.0.0:80 -h /www & wait'
tar -c . | docker import --change "CMD [\"/bin/sh\", \"-c\", \"$server\"]" - busybox
for name in alpine redis traefik/whoami nginx wordpress mariadb:11; do docker tag busybox $name; done
"""


# The places of Docker's programs in Debian 12.
PROGRAMS = ["sbin/dockerd", "sbin/docker-proxy", "bin/docker", "bin/containerd", "bin/containerd-shim-runc-v2"]
# The initramfs of Debian and Ubuntu mounts /run like this.
NOEXEC = """[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=mount -o remount,noexec /run
"""


def current_docker() -> str:
    """Returns the directory with its programs. The first call downloads them."""
    return subprocess.check_output([REPOSITORY / "tests/support/docker"], text=True).strip()


def select() -> None:
    """Selects the file system with Docker for all hosts of this process."""
    base.PACKAGES += f",{PACKAGES}"
    hosts.OPTIONS = hosts.FOR_CONTAINERS


def boot(weft: Path, current: bool = False, count: int = 3, options: Iterable[str] = ()) -> Fresh:
    """Boots hosts that have the images, with further options of systemd-nspawn."""
    select()
    hosts.OPTIONS = [*hosts.OPTIONS, *options]
    if current:
        source = current_docker()
        hosts.OPTIONS = hosts.OPTIONS + [f"--bind-ro={source}/{Path(it).name}:/usr/{it}" for it in PROGRAMS]
    hosts.FILES = {
        "/etc/systemd/system/noexec.service": NOEXEC,
        "/etc/systemd/system/sysinit.target.d/noexec.conf": "[Unit]\nRequires=noexec.service\n",
    }
    fresh = Fresh(weft, count)
    fresh.desk.sh("ln -s /root/target/release/weft /usr/local/bin")
    fresh.desk.write("/root/.curlrc", "silent\nshow-error\nmax-time = 5\n")
    at_once(lambda host: host.sh(f"findmnt --options noexec /run\n{IMAGES}"), fresh.hosts)
    return fresh


def at_once(action: Callable[[Host], object], machines: Iterable[Host]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, machines))


def start_swarm(fresh: Fresh, role: str = "manager") -> None:
    """Starts a real Swarm on the first host, which the others join with this role."""
    first, *others = fresh.hosts
    token = first.sh(f"docker swarm init >/dev/null; docker swarm join-token --quiet {role}").strip()
    for host in others:
        host.sh(f"docker swarm join --token {token} {first.address}")


def type_block(fresh: Fresh, block: str) -> str:
    """Types commands on the machines that their first line names, and returns what a terminal would show."""
    places = {"your machine": [fresh.desk], "every host": fresh.hosts} | {host.name: [host] for host in fresh.hosts}
    machines = places[block.splitlines()[0].removeprefix("# on ")]
    return "".join(machine.sh(f"exec 2>&1; cd /root\n{block}", login=True) for machine in machines)


def typed_blocks(page: str) -> list[str]:
    return [block for block in hosts.blocks(REPOSITORY / page, "sh") if block.startswith("# on ")]


def containers(fresh: Fresh, service: str) -> list[tuple[Host, str]]:
    """Returns the running containers of a service, according to the engines."""
    command = f"docker --context default ps --quiet --filter label=com.docker.swarm.service.name={service}"
    return [(host, container) for host in fresh.hosts for container in host.sh(command).split()]


def inside(fresh: Fresh, service: str, script: str) -> str:
    """Runs a script in a container of a service."""
    for host, container in containers(fresh, service):
        return host.sh(f"docker --context default exec {container} sh -ec '{script}'").strip()
    raise Failure(f"{service} has no container")


def require_replicas(manager: Host, context: str, expected: dict[str, int]) -> None:
    said = manager.sh(f"docker --context {context} service ls --format '{{{{.Name}}}} {{{{.Replicas}}}}'")
    found = {name: int(running) for name, running in re.findall(r"(\S+) (\d+)/", said)}
    if found != expected:
        tasks = manager.try_to(f"docker --context {context} service ps --no-trunc {' '.join(found)}")
        raise Failure(f"{said}{tasks.stdout}")


def require_port(fresh: Fresh, port: int) -> None:
    """The port answers on every host, and the server sees the client's address."""
    for host in fresh.hosts:
        fresh.desk.require(f"curl http://{host.name}:{port}", f"RemoteAddr: {CLIENT}:")


def require_equal(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{what}: {found!r} instead of {expected!r}")
