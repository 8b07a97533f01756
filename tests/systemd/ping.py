"""A continuous ping from a container."""

import re
import time
from itertools import pairwise

from hosts import Failure, eventually

# Seconds without a reply, as `GAP_MAX` in tests/support/netns.
GAP_MAX = 5


class Ping:
    def __init__(self, host, container, to):
        self.host = host
        command = f"weft exec {container} -- ping -D -n -i 0.02 {to}"
        host.sh(f"systemd-run --quiet --unit ping --property KillSignal=SIGINT {command}")
        self.wait_for("bytes from")
        self.began = time.time()

    def wait_for(self, text):
        journal = "journalctl --quiet --unit ping --output cat"
        return eventually(f"ping prints `{text}`", lambda: self.host.require(journal, text))

    def require_steady(self, may_lose):
        """Stops the ping, which must not have stalled, and returns its numbers."""
        ended = time.time()
        self.host.sh("systemctl stop ping")
        said = self.wait_for("packet loss")
        sent, received = map(int, re.search(r"(\d+) packets transmitted, (\d+) received", said).groups())
        replies = map(float, re.findall(r"\[([\d.]+)\] \d+ bytes from", said))
        gap = max(later - earlier for earlier, later in pairwise([self.began, *replies, ended]))
        summary = f"{sent} pings, {sent - received} lost, longest gap {gap:.2f} s"
        if sent - received > may_lose or gap >= GAP_MAX:
            raise Failure(f"the ping stalled or lost more than {may_lose}: {summary}")
        return summary
