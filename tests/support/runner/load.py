"""Adapts the number of parallel tests to the machine.

Many tests mostly wait, so several fit on one processor. But even a waiting lab needs time for heartbeats and polling.
On slow processors, a fixed number of labs leaves so little that managers lose their leader and time limits pass.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path

PROCESSORS = os.sched_getaffinity(0)
MIN_SLOTS = len(PROCESSORS)
MAX_SLOTS = 3 * len(PROCESSORS)
# The share of idle time from which a further test fits.
SPARE = 0.05
INTERVAL_SECONDS = 1


@dataclass(frozen=True)
class Ticks:
    """The time that processors have spent since the boot."""

    idle: int
    total: int


def parse_ticks(stat: str, processors: Collection[int]) -> Ticks:
    """Sums the lines of these processors in the text of /proc/stat."""
    names = {f"cpu{number}" for number in processors}
    idle = total = 0
    for name, *columns in map(str.split, stat.splitlines()):
        if name in names:
            # The later columns count the time of guests again (proc_stat(5)).
            ticks = [int(column) for column in columns[:8]]
            # Without work, or waiting for a disk.
            idle += ticks[3] + ticks[4]
            total += sum(ticks)
    return Ticks(idle, total)


def next_slots(slots: int, before: Ticks, after: Ticks) -> int:
    """Adds a slot if the processors had time to spare, and removes one otherwise."""
    if after.idle - before.idle >= SPARE * (after.total - before.total):
        return min(slots + 1, MAX_SLOTS)
    return max(slots - 1, MIN_SLOTS)


def read_ticks() -> Ticks:
    return parse_ticks(Path("/proc/stat").read_text(), PROCESSORS)


def adaptive_slots() -> Iterator[int]:
    """Yields the number of tests that may run, at once and after each interval."""
    slots = MIN_SLOTS
    while True:
        yield slots
        before = read_ticks()
        time.sleep(INTERVAL_SECONDS)
        slots = next_slots(slots, before, read_ticks())
