"""Cases of hosts that differ: in their architecture, their kernel, their package, or their provider's firewall."""

import os
import subprocess
import sys
from pathlib import Path

import engines
import package
import shown
from bootstrap import WEFT, Fresh, require_nodes
from cluster import REPOSITORY
from hosts import Host, eventually

HOSTS = "root@h1 root@h2 root@h3"
# Its sessions inherit what `setarch` makes the kernel report.
SSHD = "[Service]\nExecStart=\nExecStart=/usr/bin/setarch {} /usr/sbin/sshd -D\n"
RULES = "/etc/iptables/rules.v4"
# As on Oracle Cloud's images of Ubuntu.
REJECTING = """*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
"""
# Stands in for netfilter-persistent.
RESTORE = f"""[Unit]
Before=docker.service weft.service
[Service]
Type=oneshot
ExecStart=/usr/sbin/iptables-restore {RULES}
[Install]
WantedBy=multi-user.target
"""


def release_directory(weft: Path) -> None:
    """Refuses hosts that a release does not serve. Each other host gets the file of its format."""
    fresh = Fresh(weft, 3)
    desk, (h1, h2, h3) = fresh.desk, fresh.hosts
    environment = {**os.environ, "DPKG_DEB_COMPRESSOR_TYPE": "none"}
    for kind in ("deb", "archive"):
        command = [sys.executable, REPOSITORY / "deploy/release", "--program", "/run/weft", "--only", kind]
        subprocess.run([*command, desk.root / "root/dist"], check=True, env=environment, stdout=subprocess.DEVNULL)
    bootstrap = f"{WEFT} bootstrap --package dist {HOSTS}"

    pretend(h2, "linux32")
    desk.refused(bootstrap, "weft needs x86_64 or aarch64", "nothing was changed")
    pretend(h2, "--uname-2.6")
    desk.refused(bootstrap, "needs Linux 5.10 or later", "nothing was changed")
    pretend(h2, "linux64")
    h2.write("/root/weft", "", 0o755)
    (h2.root / "root/weft").write_bytes(desk.weft.read_bytes())
    package.refused(h2, "timeout 20 setarch --uname-2.6 /root/weft agent", "needs Linux 5.10 or later")
    h3.write("/usr/local/bin/uname", "#!/bin/sh\necho aarch64\n", 0o755)
    desk.refused(bootstrap, "lacks weft-VERSION-aarch64-linux.tar.gz", "nothing was changed")
    desk.refused(f"{WEFT} bootstrap {HOSTS}", "the program is for x86_64, but this host is aarch64")
    h3.sh("rm /usr/local/bin/uname")
    fresh.report("an old kernel and other architectures are refused")

    desk.sh("scp dist/*.deb root@h1:weft.deb")
    h1.sh("dpkg --install /root/weft.deb")
    desk.sh(bootstrap)
    require_nodes(h1, {host.name: "manager" for host in fresh.hosts})
    # Trailing bytes make other programs of the same version, and show which file a host got.
    desk.sh("""mkdir next; dpkg-deb --raw-extract dist/*.deb tree; tar -xf dist/*.tar.gz
        printf deb >>tree/usr/bin/weft; dpkg-deb -Znone --build tree next
        printf tar >>$(echo weft-*/weft); tar -c weft-*/ | gzip -1 >next/$(basename dist/*.tar.gz)""")
    desk.sh(f"{WEFT} upgrade next {HOSTS}")
    running = "tail -c 3 /proc/$(systemctl show --value --property MainPID weft)/exe"
    engines.require_equal("files", [host.sh(running) for host in fresh.hosts], ["deb", "tar", "tar"])
    fresh.report("each host has its own file")


def pretend(host: Host, personality: str) -> None:
    host.write("/etc/systemd/system/ssh.service.d/pretend.conf", SSHD.format(personality))
    host.sh("systemctl daemon-reload; systemctl restart ssh")


def oracle(weft: Path) -> None:
    """Types the firewall page's rules on hosts that reject all else. Published ports work, also after a reboot."""
    fresh = engines.boot(weft)
    h1, _, h3 = fresh.hosts
    for host in fresh.hosts:
        host.write(RULES, REJECTING)
        host.write("/etc/systemd/system/rules.service", RESTORE)
        host.sh("systemctl enable --now rules")
    bootstrap = f"{WEFT} bootstrap {HOSTS}"
    fresh.desk.refused(bootstrap, "2377/udp")
    (rules,) = (step for step in shown.steps("docs/firewall.md") if RULES in step.block)
    shown.type_step(fresh, rules)
    fresh.desk.sh(bootstrap)
    h1.sh("""export DOCKER_HOST=unix:///run/weft/docker.sock
        docker network create --driver overlay --opt encrypted sealed
        docker service create --name web --network sealed --publish 8080:80 traefik/whoami""")
    eventually("the port answers", lambda: engines.require_port(fresh, 8080))
    fresh.report("a published port works")
    h3.shut_down()
    h3.power_on()
    h3.require("iptables -S INPUT", "REJECT")
    h3.require("iptables -S FORWARD", "-P FORWARD DROP")
    eventually("the port answers again", lambda: engines.require_port(fresh, 8080))
    fresh.report("the rules survive a reboot")
