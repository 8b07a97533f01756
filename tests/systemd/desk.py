"""The operator's machine, from which `ssh` reaches the hosts."""

import os
import shutil
import subprocess

from hosts import ENVIRONMENT, Failure, Host, system

# Host keys of new machines are unknown.
SSH_CONFIG = "Host *\n  StrictHostKeyChecking accept-new\n"
# The default algorithms take a quarter of a case's processor time.
QUICK_SSH = "  KexAlgorithms curve25519-sha256\n  Ciphers aes128-gcm@openssh.com\n"


class Desk(Host):
    """A machine that is never booted. Its programs run in the network namespace of the bridge."""

    def __init__(self, weft, ssh_options=QUICK_SSH):
        super().__init__("desk", 0)
        for special in ("proc", "dev"):
            system("mount", "--rbind", f"/{special}", str(self.root / special))
        self.weft = self.root / "root/target/release/weft"
        self.weft.parent.mkdir(parents=True)
        shutil.copy(weft, self.weft)
        keys = self.root / "root/.ssh"
        keys.mkdir(mode=0o700, exist_ok=True)
        (keys / "config").write_text(SSH_CONFIG + ssh_options)
        self.sh("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519")
        self.key = (keys / "id_ed25519.pub").read_text()

    def admit(self, host):
        """Lets the operator log in to a host as root."""
        host.write("/root/.ssh/authorized_keys", self.key, 0o600)

    def try_to(self, script, _login=False):
        command = ["chroot", str(self.root), "sh", "-ec", f"cd /root\n{script}"]
        return subprocess.run(
            command, env={**os.environ, **ENVIRONMENT}, text=True, timeout=300, check=False, capture_output=True
        )

    def refused(self, script, *texts):
        """Runs a command that must fail, and print these texts."""
        run = self.try_to(script)
        said = run.stdout + run.stderr
        missing = [text for text in texts if text not in " ".join(said.split())]
        if run.returncode != 1 or missing:
            raise Failure(f"desk# {script}: exit status {run.returncode}, without {missing}: {said}")
        return said
