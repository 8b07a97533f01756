"""Types docs/tutorial.md on hosts with a current Docker, and compares the outputs."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import engines
import shown
import stacks
from bootstrap import Fresh
from engines import containers, require_equal

PAGE = "docs/tutorial.md"
# A real Redis, since the tutorial stores a value. Debian's server is a link to the program of redis-tools.
REDIS = r"""
cp -a /root/image /root/redis && cd /root/redis
cp /usr/bin/redis-check-rdb bin/redis-server && cp /usr/bin/redis-cli bin
for program in bin/redis-*; do ldd $program; done | grep -o '/[^ ]*' | sort -u |
    xargs cp --parents --dereference --target-directory .
tar -c . | docker import --change 'WORKDIR /data' - redis
"""


def run(weft: Path) -> None:
    fresh = engines.boot(weft, current=True)
    engines.at_once(lambda host: host.sh(REDIS), fresh.hosts)
    h3 = fresh.hosts[2]
    steps = iter(shown.steps(PAGE))
    for step in steps:
        if "sed -i" in step.block:
            with updating(fresh):
                shown.type_step(fresh, step)
                # This step waits for the end of the update.
                shown.type_step(fresh, next(steps))
        elif step.block == "# on h3\nsystemctl poweroff\n":
            h3.shut_down()
        else:
            if "redis-cli get" in step.block:
                h3.power_on()
            shown.type_step(fresh, step)
    for host in fresh.hosts:
        require_equal(f"remains on {host.name}", host.sh(stacks.REMAINS), "")
    fresh.report("the tutorial works")


@contextmanager
def updating(fresh: Fresh) -> Iterator[None]:
    """Requires what the page says about the update: no request fails, and the database keeps running."""
    before = containers(fresh, "demo_db")
    with stacks.requesting(fresh, "updated", [stacks.WEB_PORT]):
        yield
    require_equal("the database's container", containers(fresh, "demo_db"), before)
