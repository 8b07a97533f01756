"""Cases of `weft bootstrap` and `weft upgrade`."""

import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import hosts
import package
from desk import Desk
from hosts import Failure, Host, eventually
from ping import Ping

WEFT = "target/release/weft"
# Seconds for a cluster of three fresh hosts.
QUICK = 30
# Without this file, an agent cannot start; other commands do not read it.
NEEDED = b"/proc/sys/kernel/random/boot_id"
CONFIGURATION = "/etc/weft/weft.toml"
# Keeps an agent from starting, unnoticed by the checks before a change.
OBSTACLE = "/run/systemd/system/weft.service.d/obstacle.conf"
# Fails the first time that the installed program has this size.
FAIL_ONCE = '#!/bin/sh\n[ "$(stat -c %s /usr/bin/weft)" != {size} ] || ! mkdir /run/failed-once\n'
# Holds dpkg's lock, as another package manager does, during the first call.
LOCKED_ONCE = r"""#!/usr/bin/perl
exec "/usr/bin/dpkg", @ARGV unless mkdir "/run/locked-once";
open my $file, ">>", "/var/lib/dpkg/lock-frontend" or die $!;
fcntl $file, 6, my $lock = pack("ssx4qqi", 1, 0, 0, 0, 0) or die $!;
exit(system("/usr/bin/dpkg", @ARGV) >> 8);
"""
WEB_SERVER = r"""
use IO::Socket::INET;
my $socket = IO::Socket::INET->new(Listen => 99, LocalPort => 80, ReuseAddr => 1) or die $!;
while (my $client = $socket->accept) {
    while (defined(my $line = <$client>)) { last if $line eq "\r\n" }
    print {$client} "HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok";
    close $client;
}
"""
# Sends a request every 20 ms until it gets a signal, then prints the numbers of requests and failures.
WEB_CLIENT = r"""
use IO::Socket::INET;
my ($sent, $failed, $stop) = (0, 0, 0);
$SIG{TERM} = sub { $stop = 1 };
until ($stop) {
    my $socket = IO::Socket::INET->new(PeerAddr => $ARGV[0], PeerPort => 80, Timeout => 2);
    print {$socket} "GET / HTTP/1.0\r\n\r\n" if $socket;
    my $answer = $socket ? join("", <$socket>) : "";
    $sent++;
    # The signal can interrupt the last request.
    $failed++ unless $stop || $answer =~ /ok$/;
    select(undef, undef, undef, 0.02);
}
print "$sent requests, $failed failed\n";
"""


class Fresh:
    """Hosts without weft, and the operator's machine."""

    def __init__(self, weft, count, **desk):
        self.began = time.monotonic()
        hosts.isolate()
        subprocess.run(["strip", "-o", "/run/weft", str(weft)], check=True)
        self.desk = Desk("/run/weft", **desk)
        self.hosts = [Host(f"h{number}", number) for number in range(1, count + 1)]
        names = "127.0.0.1 localhost\n" + "".join(f"{host.address} {host.name}\n" for host in self.hosts)
        for host in [self.desk, *self.hosts]:
            host.write("/etc/hosts", names)
            # Nothing listens there, so that other names fail at once, and with them Docker's pulls.
            host.write("/etc/resolv.conf", f"nameserver {host.address}\n")
            self.desk.admit(host)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Host.power_on, self.hosts))
        self.report(f"{count} hosts booted")

    def report(self, step):
        print(f"{time.monotonic() - self.began:5.1f} s  {step}", flush=True)


def bootstrap(weft):
    """Refuses an unsuitable host, creates a cluster, confirms it, and adds a host."""
    # The time limit applies to the usual algorithms.
    fresh = Fresh(weft, 4, ssh_options="")
    desk, (h1, h2, h3, h4) = fresh.desk, fresh.hosts
    command = f"{WEFT} bootstrap root@h1 root@h2 root@h3"

    h2.sh("systemd-run --quiet --unit busy perl -MIO::Socket -e '"
          'my $s = IO::Socket::INET->new(Proto => "udp", LocalPort => 2377); sleep 600\'')
    eventually("the port is in use", lambda: h2.require("cat /proc/net/udp", ":0949"))
    desk.refused(command, "h2 perl uses port 2377/udp", "stop perl", "nothing was changed")
    traces = "/usr/local/bin/weft /etc/weft /var/lib/weft /run/weft /var/tmp/weft.*"
    for host in (h1, h2, h3):
        if left := host.sh(f"ls -d {traces} 2>/dev/null || true"):
            raise Failure(f"{host.name} was changed: {left}")
    h2.sh("systemctl stop busy")
    fresh.report("a host with a used port is refused")

    plan = desk.sh(f"{command} --dry-run")
    if [line.split()[0] for line in plan.splitlines() if line] != ["HOST", "h1", "h2", "h3", "FROM", "h2", "h3", "h3"]:
        raise Failure(plan)
    began = time.monotonic()
    said = desk.sh(command)
    seconds = time.monotonic() - began
    if seconds > QUICK:
        raise Failure(f"creating the cluster takes {seconds:.0f} s")
    fresh.report(f"cluster created in {seconds:.1f} s")
    # The printed commands work as they are.
    for name, line in re.findall(r"^  (h\d)# (.*)$", said, re.MULTILINE):
        {host.name: host for host in fresh.hosts}[name].sh(line, login=True)
    require_nodes(h1, {"h1": "manager", "h2": "manager", "h3": "manager"})
    nodes = h1.sh("weft node ls -q")
    desk.sh(command)
    if h1.sh("weft node ls -q") != nodes:
        raise Failure("repeating the command changes the cluster")
    fresh.report("cluster confirmed")
    desk.sh(f"{WEFT} bootstrap --join root@h1 root@h4")
    require_nodes(h4, {"h1": "manager", "h2": "manager", "h3": "manager", "h4": "worker"})
    fresh.report("a fourth host joined")


def require_nodes(host, roles):
    rows = host.json("node ls")
    found = {row["name"]: row["role"] for row in rows if row["status"] == "ready"}
    if found != roles:
        raise Failure(f"nodes: {found}")


def upgrade(weft):
    """Reverts a program whose agent does not start, and upgrades all hosts to a new protocol, under traffic."""
    fresh = Fresh(weft, 3)
    desk, (h1, h2, h3) = fresh.desk, fresh.hosts
    for host in fresh.hosts:
        host.write(CONFIGURATION, f"protocol = {package.EARLIER_PROTOCOL}\n")
    desk.sh(f"{WEFT} bootstrap root@h1 root@h2 root@h3")
    remove_protocol_limit(fresh.hosts)
    ping = start_traffic(h1, h2)
    fresh.report("cluster with traffic")

    program = desk.weft.read_bytes()
    desk.weft.with_name("broken").write_bytes(broken(program))
    desk.refused(f"{WEFT} upgrade target/release/broken root@h1 root@h2 root@h3", "the previous version runs again")
    require_program(fresh.hosts, len(program))
    fresh.report("a broken program is reverted")

    # Trailing bytes make it another program of the same version.
    desk.weft.with_name("next").write_bytes(program + b"next")
    desk.sh(f"{WEFT} upgrade target/release/next root@h1 root@h2 root@h3")
    require_program(fresh.hosts, len(program) + 4)
    require_new_protocol(h1)
    fresh.report(f"upgraded: {end_traffic(h1, ping)}")


def earlier(weft):
    """Upgrades a cluster that was installed by hand, under traffic, after a failure on its last host."""
    fresh = Fresh(weft, 3)
    desk, (h1, h2, h3) = fresh.desk, fresh.hosts
    program = package.earlier_program(desk.weft)
    for host in fresh.hosts:
        (host.root / "root/earlier").write_bytes(program)
        package.install_by_hand(host)
    token = h1.sh("weft init >/dev/null; weft token manager -q").strip()
    for host in (h2, h3):
        host.sh(f"weft join --token {token} h1")
    if package.EARLIER in os.environ:
        remove_protocol_limit(fresh.hosts)
    ping = start_traffic(h1, h2)
    command = f"{WEFT} upgrade {WEFT} root@h1 root@h2 root@h3"
    # The leader comes last, so that the other hosts must return to the earlier version.
    obstruct(h1, "cmp /root/earlier /usr/local/bin/weft")
    desk.refused(command, "the previous version runs again")
    require_program(fresh.hosts, len(program))
    fresh.report("all hosts returned to the earlier version")
    h1.sh(f"rm {OBSTACLE}; weft network create between")
    remove_protocol_limit(fresh.hosts)
    desk.sh(command)
    require_program(fresh.hosts, desk.weft.stat().st_size)
    require_new_protocol(h1)
    h3.sh("weft network inspect between")
    fresh.report(f"upgraded: {end_traffic(h1, ping)}")


def debs(weft):
    """Installs and upgrades Debian packages as a user of sudo, with a host that fails and with locked managers."""
    fresh = Fresh(weft, 3)
    desk, (h1, _, h3) = fresh.desk, fresh.hosts
    for host in fresh.hosts:
        host.sh("useradd --create-home op; cp -r /root/.ssh /home/op; chown -R op /home/op")
    package.build(weft, desk.root / "root")
    command = f"{WEFT} bootstrap --package weft.deb op@h1 op@h2 op@h3"
    desk.refused(command, "NOPASSWD", "nothing was changed")
    for host in fresh.hosts:
        host.write("/etc/sudoers.d/op", "op ALL=(ALL) NOPASSWD: ALL\n", 0o440)
    h3.write("/usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n", 0o755)
    desk.refused(f"{WEFT} bootstrap --package weft.deb op@h3", "policy-rc.d forbids", "previous state again")
    h3.sh("rm /usr/sbin/policy-rc.d")
    obstruct(h3, "false")
    h3.sh("runuser -u op -- sudo true")
    before = package.Observed(h3)
    desk.refused(command, "h3", "previous state again")
    before.require(h3, "rolled back")
    fresh.report("a failed host is rolled back")
    h3.write("/usr/local/bin/dpkg", LOCKED_ONCE, 0o755)
    h3.sh(f"rm {OBSTACLE}")
    desk.sh(command)
    h3.sh("rmdir /run/locked-once")
    h1.sh("weft unlock-key --rotate")
    fresh.report("cluster completed and locked")

    for host in fresh.hosts:
        host.write(CONFIGURATION, "# by hand\n")
    desk.sh("dpkg-deb --raw-extract weft.deb tree")
    file = desk.root / "root/tree/usr/bin/weft"
    program = file.read_bytes()
    command = f"dpkg-deb -Znone --build tree next.deb; {WEFT} upgrade next.deb op@h1 op@h2 op@h3"
    file.write_bytes(broken(program) + b"broken")
    # The previous version starts only at the second attempt, after dpkg has ended, and must still be unlocked.
    for host in fresh.hosts:
        host.write("/usr/local/bin/fail-once", FAIL_ONCE.format(size=len(program)), 0o755)
        obstruct(host, "+/usr/local/bin/fail-once")
    desk.refused(command, "the previous version runs again")
    require_program(fresh.hosts, len(program))
    for host in fresh.hosts:
        host.require("dpkg-query --control-list weft", "postinst")
        host.sh(f"rm {OBSTACLE}")
    fresh.report("a broken package is reverted")
    file.write_bytes(program + b"next")
    desk.sh(command)
    require_program(fresh.hosts, len(program) + 4)
    for host in fresh.hosts:
        host.require(f"cat {CONFIGURATION}", "# by hand")
    fresh.report("upgraded")


def obstruct(host, condition):
    """Lets the agent start only if a command succeeds."""
    host.sh(f"printf '[Service]\\nExecStartPre={condition}\\n' | install -D -m 644 /dev/stdin {OBSTACLE}")


def broken(program):
    """Returns a program whose agent does not start."""
    if NEEDED not in program:
        raise Failure("the program does not read the boot ID")
    return program.replace(NEEDED, NEEDED[:-2] + b"xx")


def remove_protocol_limit(machines):
    for host in machines:
        host.write(CONFIGURATION, "")


def require_new_protocol(host):
    protocols = {row["protocol"] for row in host.json("node ls")}
    if len(protocols) != 1 or protocols.pop() <= package.EARLIER_PROTOCOL:
        raise Failure(f"the new protocol is not in use: {host.sh('weft node ls --format json')}")


def start_traffic(h1, h2):
    """Sends pings and HTTP requests from a container on h1 to one on h2."""
    h2.write("/root/server", WEB_SERVER)
    h1.write("/root/client", WEB_CLIENT)
    h1.sh("weft network create web")
    h2.sh("weft run --network web --name site --detach -- perl /root/server", login=True)
    h1.sh("weft run --network web --name user --detach -- sleep infinity", login=True)
    eventually("the site answers", lambda: h1.sh("weft exec user -- bash -c ': </dev/tcp/site/80'"))
    address = next(row["ipv4"] for row in h1.json("endpoint ls") if row["name"] == "site").split("/")[0]
    h1.sh(f"systemd-run --quiet --unit requests weft exec user -- perl /root/client {address}")
    return Ping(h1, "user", address)


def end_traffic(h1, ping):
    """Requires that nothing was lost, and returns the numbers."""
    h1.sh("systemctl kill --signal TERM requests")
    # The last ping may still be on its way.
    pings = ping.require_steady(may_lose=1)
    requests = eventually("requests end", lambda: h1.require("journalctl --unit requests --output cat", "failed"))
    summary = f"{pings}; {re.search(r'.* failed', requests)[0]}"
    if " 0 failed" not in summary:
        raise Failure(f"lost during the upgrades: {summary}")
    return summary


def require_program(machines, size):
    """All agents run the program of this size, and all nodes are ready."""
    for host in machines:
        running = host.sh("stat -L -c %s /proc/$(systemctl show --value --property MainPID weft)/exe")
        if int(running) != size:
            raise Failure(f"{host.name} runs a program of {running.strip()} bytes instead of {size}")
    require_nodes(machines[0], {host.name: "manager" for host in machines})


ALL = {case.__name__: case for case in (bootstrap, upgrade, earlier, debs)}
