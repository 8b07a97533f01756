"""The cases: tasks of an operator."""

import time

import backups
import base
import bootstrap
import data
import engines
import failures
import fast
import firewall
import floating
import guides
import https
import known_faults
import old_objects
import migration
import moves
import package
import patching
import platforms
import readme
import running_tasks
import sites
import tutorial
import unusual
from cluster import Cluster
from engines import at_once
from hosts import Failure, Host, eventually

# Seconds. systemd kills after 90, or after the 30 of the unit's TimeoutStopSec=.
QUICK = 20
ECHO_SERVER = """#!/usr/bin/perl
use IO::Socket::INET;
my $socket = IO::Socket::INET->new(Listen => 9, LocalPort => 80);
while (my $client = $socket->accept) { print {$client} scalar <$client> }
"""


def quickly(what, action):
    began = time.monotonic()
    action()
    seconds = time.monotonic() - began
    if seconds > QUICK:
        raise Failure(f"{what} takes {seconds:.0f} s")


def restart(cluster):
    """Restarts, stops and starts the agents."""
    for host in cluster.hosts:
        quickly(f"restarting the agent of {host.name}", lambda: host.sh("systemctl restart weft"))
    cluster.settle("agents restarted")
    for host in cluster.hosts:
        quickly(f"stopping the agent of {host.name}", lambda: host.sh("systemctl stop weft"))
    cluster.require_packets()
    for host in cluster.hosts:
        host.sh("systemctl start weft")
    cluster.settle("agents stopped and started")


def slow_start(cluster):
    """Starts a documented unit whose process enters its namespace late, as on a busy host."""
    h3 = cluster.hosts[2]
    # Only the main process reads credentials, and it does so before it enters the namespace.
    h3.write("/etc/systemd/system/db.service.d/slow.conf", "[Service]\nLoadCredential=late:/run/late\n")
    h3.sh("mkfifo /run/late; systemctl daemon-reload; systemctl stop db")
    h3.sh("(sleep 1; echo >/run/late) >/dev/null 2>&1 & systemctl start db")
    eventually("containers reach each other", cluster.require_connected)


def reboot(cluster):
    """Reboots a worker, the manager, then all hosts at once."""
    h1, h2, h3 = cluster.hosts
    h3.sh("systemctl stop api db")
    h3.sh("! systemctl is-failed api db")
    quickly("shutting h3 down", h3.shut_down)
    eventually("doctor reports h3", lambda: h1.require("weft doctor", "h3"))
    h3.power_on()
    cluster.settle("h3 rebooted")
    quickly("shutting h1 down", h1.shut_down)
    eventually("status reports that the manager is gone", lambda: h2.require("weft status", "0 of 1 reachable"))
    h1.power_on()
    cluster.settle("h1 rebooted")
    quickly("shutting all hosts down", lambda: at_once(Host.shut_down, cluster.hosts))
    at_once(Host.power_on, cluster.hosts)
    cluster.settle("all hosts rebooted")


def roles(cluster):
    """Promotes and demotes nodes, and reboots a cluster with several managers."""
    h1, h2, _ = cluster.hosts
    h1.sh("weft node promote h2 h3")
    cluster.settle("h2 and h3 promoted")
    h1.sh("weft node demote h1")
    cluster.settle("h1 demoted")
    h2.sh("weft node promote h1")
    at_once(Host.shut_down, cluster.hosts)
    at_once(Host.power_on, cluster.hosts)
    late = {"a manager does not respond": "the hosts stop and start at different times"}
    cluster.settle("three managers rebooted", late)
    h2.sh("weft node demote h2 h3")
    cluster.settle("h2 and h3 demoted")


def remove(cluster):
    """Removes a former manager that is off; it reports that, and joins again with a new token."""
    h1, h2, h3 = cluster.hosts
    h3.shut_down()
    eventually("h3 is down", lambda: h1.require("weft node ls", "down"))
    h1.sh("weft node rm h3")
    cluster.hosts = [h1, h2]
    cluster.settle("h3 removed", {"replaced the join tokens": "h3 was a manager"})
    h3.power_on()
    eventually("h3 reports its removal", lambda: h3.require("weft status", "Removed"))
    token = h1.sh("weft token worker -q").strip()
    if token == cluster.token:
        raise Failure("the token that h3 knew is still valid")
    h3.sh(f"weft join --token {token} h1")
    cluster.hosts = [h1, h2, h3]
    cluster.settle("h3 joined again", {"this node was removed from its cluster": "it was"})


def clone(cluster):
    """Boots a copy of a node's disk beside the original, then makes the copy a node of its own."""
    _, _, h3 = cluster.hosts
    h3.shut_down()
    copy = Host("h4", 4, disk_of=h3)
    h3.power_on()
    cluster.settle("h3 rebooted")
    copy.power_on()
    for host in (h3, copy):
        eventually("status reports the copy", lambda: host.require("weft status", "identity"))
    cluster.require_connected()
    copy.sh("systemctl disable --now api db")
    copy.sh(f"weft join --token {cluster.token} h1")
    cluster.settle("the copy joined", {"has a copy of this node's identity": "it has"})


def address(cluster):
    """Changes addresses of hosts: of a worker, of the manager, and of a worker that is off."""
    h1, h2, h3 = cluster.hosts
    faulty = {"VXLAN packets .* are lost": "the tunnels use the former address for five seconds"}
    lost = {"Network is unreachable": "the interface has no address for a moment", **faulty}
    cluster.move(h3, "192.168.77.33")
    h3.sh("networkctl reload")
    cluster.settle("h3 has another address", lost)
    cluster.move(h1, "192.168.77.11")
    h1.sh("networkctl reload")
    cluster.settle("h1 has another address", lost)
    h2.shut_down()
    cluster.move(h2, "192.168.77.22")
    h2.power_on()
    former = {"Cannot assign requested address": "the agent keeps the former address for five seconds"}
    cluster.settle("h2 has another address after a reboot", {**former, **faulty})


def restrictions(cluster):
    """Uses what the unit's restrictions could forbid."""
    h1, h2, _ = cluster.hosts
    h1.sh("groupadd --system weft; sed -i 's/^# socket-group/socket-group/' /etc/weft/weft.toml")
    h1.sh("systemctl restart weft")
    h1.require("stat -c %G /run/weft/weft.sock", "weft")

    h1.sh("weft network create secret --encrypted")
    for host in (h1, h2):
        host.sh(f"weft run --network secret --name {host.name} --detach -- sleep infinity", login=True)
    eventually("encrypted packets arrive", lambda: h1.sh("weft exec h1 -- ping -q -c 1 -W 1 h2"))

    ports = "--publish 80:80 --publish published=81,target=80,source=proxy-v2"
    check = "setpriv --reuid 65534 --clear-groups true"
    h1.sh(f"weft service create site --network web {ports} --health 'exec:{check}'")
    h2.write("/usr/local/bin/echo-server", ECHO_SERVER, 0o755)
    nobody = "-p User=nobody -p PrivateNetwork=yes -p AmbientCapabilities=CAP_NET_BIND_SERVICE"
    h2.sh(f"systemd-run --service-type exec --unit site {nobody} echo-server")
    h2.sh("weft attach web --service site --name site --pid $(systemctl show --value --property MainPID site)")
    ask = "bash -c 'exec 3<>/dev/tcp/h3/{}; echo hello >&3; head -n 1 <&3 | od -An -c'"
    eventually("the published port answers", lambda: h1.require(ask.format(80), "h   e   l   l   o"))
    # The PROXY header begins with an empty line.
    eventually("the relayed port answers", lambda: h1.require(ask.format(81), r"\r  \n"))
    cluster.settle("restrictions do not matter")


IN_CLUSTER = {case.__name__: case for case in (reboot, address, roles, clone, restart, remove, restrictions, slow_start)}
WITH_DOCKER = {
    **readme.ALL,
    "tutorial": tutorial.run,
    "migration": migration.run,
    "data": data.run,
    "running_tasks": running_tasks.run,
    "https": https.run,
    "oracle": platforms.oracle,
}
# Cases with the file system of guides.py.
GUIDES = {
    "firewall": firewall.run,
    "backups": backups.run,
    "sites": sites.run,
    "moves": moves.run,
    "patching": patching.run,
}
# Cases that install their hosts themselves.
OWN_HOSTS = {
    **WITH_DOCKER,
    **GUIDES,
    **package.ALL,
    **bootstrap.ALL,
    **failures.ALL,
    **unusual.ALL,
    "fast_path": fast.run,
    "floating_ip": floating.run,
    "known_faults": known_faults.run,
    "old_objects": old_objects.run,
    "release_directory": platforms.release_directory,
}
ALL = {**IN_CLUSTER, **OWN_HOSTS}


def prepare(names):
    """Installs the file systems that these cases need."""
    if "https" in names:
        https.prepare()
    if set(names) & set(GUIDES):
        guides.prepare()
    if set(names) - set(WITH_DOCKER) - set(GUIDES):
        base.prepare()
    if set(names) & set(WITH_DOCKER):
        engines.current_docker()
        engines.select()
        base.prepare()


def run(name, weft):
    if name in OWN_HOSTS:
        OWN_HOSTS[name](weft)
        return
    cluster = Cluster(weft)
    cluster.settle("installed")
    IN_CLUSTER[name](cluster)
