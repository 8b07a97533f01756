"""Makes each step of an installation fail in turn, on hosts with configuration, foreign files and a cluster."""

import itertools
import shutil

import package
from bootstrap import WEFT, Fresh, require_nodes
from hosts import Failure, eventually

# Precedes the real program in PATH. Its call number $(cat /run/fail) runs /run/fault first. Calls about
# the network and modules do not count, because weft tolerates their failure.
SYSTEMCTL = """#!/bin/sh
if [ -n "$SSH_CONNECTION" ] && ! echo "$*" | grep -Eq 'network-online|modprobe@'; then
    left=$(($(cat /run/fail) - 1))
    echo $left >/run/fail
    [ $left != 0 ] || . /run/fault
fi
exec /usr/bin/systemctl "$@"
"""
FAIL = "echo Failed on request >&2; exit 1"
OWN_FILES = {
    "/etc/weft/weft.toml": 'data-dir = "/srv/data"\n',
    "/etc/weft/notes": "text\n",
    "/etc/systemd/system/weft.service.d/own.conf": "[Service]\nNice=1\n",
    "/srv/data/database/table": "rows\n",
}
UNIT = "/etc/systemd/system/weft.service"
LIMIT = "/run/systemd/system/weft.service.d/upgrade.conf"
STATE = f"""
cd /usr/local/bin; sha256sum weft* {UNIT}* $(find /etc/weft /srv/data/database -type f) 2>/dev/null || true
systemctl is-enabled weft || true
sha256sum </proc/$(systemctl show --value --property MainPID weft)/exe || true
ls -A /var/tmp | grep weft || true
"""


class Earlier:
    """The files, program and kernel state of a host."""

    def __init__(self, host):
        self.host, self.observed, self.state = host, package.Observed(host), host.sh(STATE)

    def require(self, step):
        if (now := self.host.sh(STATE)) != self.state:
            raise Failure(f"{step}: {self.host.name} had\n{self.state}and has\n{now}")
        self.observed.require(self.host, step)


def prepare(host):
    for path, text in OWN_FILES.items():
        host.write(path, text)
    host.write("/usr/local/sbin/systemctl", SYSTEMCTL, 0o755)
    host.sh("mkdir /run/faults; touch /run/fault; echo 0 >/run/fail")


def plant(host, call, fault):
    host.sh(f"echo {call} >/run/fail; echo '{fault}' >/run/fault")


def each_call_fails(desk, command, host, earlier, says):
    """Lets one call of systemctl after the other fail, until the command succeeds. Returns the number of failures."""
    for call in itertools.count(1):
        plant(host, call, FAIL)
        run = desk.try_to(command)
        if run.returncode == 0:
            return call - 1
        if "with the new protocol" in run.stdout:
            # Only an upgrade from a real earlier version gets here. It must complete when it is repeated.
            desk.sh(command)
            return call
        if "Failed on request" not in run.stdout or not any(says in line for line in states(run.stdout, host)):
            raise Failure(f"call {call}: {run.stdout}{run.stderr}")
        for one in earlier:
            eventually(f"call {call}", lambda one=one, call=call: one.require(f"call {call}"), 10)


def states(output, host):
    """Returns the lines that tell the state of a host."""
    return [line for line in output.splitlines() if host.name in line.split(": ")[0].split(", ")]


def signalled(desk, command, host, signal):
    """Sends a signal to a command while it installs weft on a host. Returns its output."""
    plant(host, 3, "touch /run/faults/waiting; until rm /run/faults/go; do sleep 0.1; done")
    desk.sh(f"{command} >output 2>&1 & echo $! >pid")
    eventually("the installation runs", lambda: host.sh("rm /run/faults/waiting"))
    desk.sh(f"kill -{signal} $(cat pid)")
    host.sh("touch /run/faults/go")
    eventually("the command ends", lambda: desk.sh("! grep -qs . /proc/$(cat pid)/cmdline"))
    return desk.sh("cat output")


def failed_bootstrap(weft):
    """Adds a host to a cluster, after failures of each step and after signals."""
    fresh = Fresh(weft, 2)
    desk, (h1, h2) = fresh.desk, fresh.hosts
    prepare(h2)
    earlier = [Earlier(h1), Earlier(h2)]
    h2.sh("nft 'table inet own { chain in { type filter hook input priority 0; udp dport 2377 drop; }; }'")
    texts = ["allow 2377/udp", "firewall drops 2377/udp", "nothing was changed"]
    desk.refused(f"{WEFT} bootstrap root@h1 root@h2", *texts)
    # The test of the paths has only small packets, so the join itself fails.
    h2.sh("nft 'flush chain inet own in; add rule inet own in udp dport 2377 udp length > 500 drop'")
    desk.refused(f"{WEFT} bootstrap root@h1 root@h2", "allow 2377/udp", "h1, h2: in the previous state again")
    h2.sh("nft delete table inet own")
    for one in earlier:
        one.require("no host joins")
    fresh.report("a cluster that no host can join is undone")

    desk.sh(f"{WEFT} bootstrap root@h1")
    h1.sh("weft network create web; systemctl stop weft")
    desk.refused(f"{WEFT} bootstrap root@h1 root@h2", "systemctl enable --now weft", "nothing was changed")
    h1.sh("systemctl start weft")
    eventually("the cluster still exists", lambda: h1.sh("weft network create other; weft network inspect web"))
    fresh.report("a member with a stopped agent is refused")

    command = f"{WEFT} bootstrap --join root@h1 root@h2"
    if "h2: in the previous state again" not in (said := signalled(desk, command, h2, "TERM")):
        raise Failure(said)
    earlier[1].require("SIGTERM")
    signalled(desk, command, h2, "KILL")
    eventually("the host undoes the installation by itself", lambda: earlier[1].require("SIGKILL"))
    fresh.report("signals leave nothing behind")
    failures = each_call_fails(desk, command, h2, earlier[1:], "in the previous state again")
    require_nodes(h1, {"h1": "manager", "h2": "worker"})
    require_own_files(h2)
    if failures < 5:
        raise Failure(f"only {failures} steps have failed")
    fresh.report(f"joined after {failures} failed steps")


def failed_upgrade(weft):
    """Upgrades hosts with an edited unit and an earlier upgrade, after a lost connection and failures of each step."""
    fresh = Fresh(weft, 2)
    desk, (h1, h2) = fresh.desk, fresh.hosts
    for host in fresh.hosts:
        prepare(host)
    program = package.earlier_program(desk.weft)
    for name, content in {"first": program, "second": program + b"2"}.items():
        (desk.root / "root" / name).write_bytes(content)
    desk.sh(f"{WEFT} bootstrap --package first root@h1 root@h2")
    h2.sh(f"sed -i 's/^RestartSec=1/RestartSec=2/' {UNIT}; systemctl daemon-reload")
    if "has your changes" not in (said := desk.sh(f"{WEFT} upgrade second root@h1 root@h2")):
        raise Failure(said)
    # The next version does not work with this unit.
    h1.sh(f"sed -i 's/ CAP_KILL / /' {UNIT}; systemctl daemon-reload; weft unlock-key --rotate")
    earlier = [Earlier(h1), Earlier(h2)]
    desk.sh(f"mkdir weft-1; cp {WEFT} weft-1; tar -cf - weft-1 | gzip -1 >next.tar.gz")
    command = f"{WEFT} upgrade next.tar.gz root@h1 root@h2"
    desk.sh(f"{command} --dry-run")

    signalled(desk, command.removesuffix(" root@h2"), h1, "KILL")
    eventually("the host undoes the upgrade by itself", lambda: earlier[0].require("SIGKILL"))
    eventually("it is unlocked", lambda: require_nodes(h1, {"h1": "manager", "h2": "worker"}))
    fresh.report("a host without its operator returns to its version")
    plant(h2, 3, "pkill -KILL -f ^sshd:.root")
    failures = each_call_fails(desk, command, h1, earlier, "the previous version runs again")
    for host in fresh.hosts:
        shutil.copy(desk.weft, host.root / "root/weft")
        package.require_program(host, "/root/weft")
        require_own_files(host)
    h2.require(f"cat {UNIT}", "RestartSec=2")
    h1.sh(f"grep -q CAP_KILL.CAP {UNIT}; ! grep -q CAP_KILL.CAP {UNIT}.old")
    if failures < 4 or int(h2.sh("cat /run/fail")) > 0:
        raise Failure(f"only {failures} steps have failed")
    fresh.report(f"upgraded after {failures} failed steps")

    h2.sh(f"printf '[Service]\\nEnvironment=WEFT_PROTOCOL=14\\n' | install -D /dev/stdin {LIMIT}")
    h2.sh("systemctl daemon-reload; systemctl restart weft")
    plant(h2, 2, FAIL)
    desk.refused(command, "cannot start the agent with the new protocol")
    desk.sh(command)
    for host in fresh.hosts:
        host.sh(f"! grep -q WEFT_PROTOCOL /proc/$(systemctl show --value --property MainPID weft)/environ {LIMIT}")
    fresh.report("the limit of an interrupted upgrade is lifted")


def require_own_files(host):
    for path, text in OWN_FILES.items():
        host.require(f"cat {path}", text)


ALL = {case.__name__: case for case in (failed_bootstrap, failed_upgrade)}
