"""Runs tests in parallel, each in a process of its own. A test that has to wait for its turn occupies no slot."""

from __future__ import annotations

import queue
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum

from programs import Test

# Labs with Docker on every host. With more, a container can take a minute to start.
ENGINE_LABS = 2
# Several times the longest case.
LIMIT_SECONDS = 1200


class Result(Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    SKIPPED = "skipped"


@dataclass(frozen=True, eq=False)
class Job:
    test: Test
    environment: dict[str, str]
    has_engines: bool = False


@dataclass(frozen=True)
class Outcome:
    job: Job
    result: Result
    seconds: float
    # What the test has printed, or why it was skipped.
    text: str


def next_job(waiting: list[Job], running: list[Job], slots: int) -> Job | None:
    """Returns the job to start now, if any."""
    if len(running) >= slots:
        return None
    # These take longest, so they start first.
    if sum(job.has_engines for job in running) < ENGINE_LABS:
        for job in waiting:
            if job.has_engines:
                return job
    return next((job for job in waiting if not job.has_engines), None)


def run_all(batches: Iterable[list[Job]], limits: Iterable[int], run: Callable[[Job], Outcome]) -> Iterator[Outcome]:
    """Yields each outcome as its test ends. Tests start while `batches` still waits for further ones.

    The latest value of `limits` is the number of slots. A lower one stops no test.
    """
    # `None` follows the last batch.
    events: queue.Queue[list[Job] | Outcome | int | Exception | None] = queue.Queue()

    def in_thread(produce: Callable[[], Iterable[list[Job] | Outcome | int | None]]) -> None:
        def forward() -> None:
            try:
                for event in produce():
                    events.put(event)
            except Exception as error:
                events.put(error)

        threading.Thread(target=forward, daemon=True).start()

    def start(job: Job) -> None:
        waiting.remove(job)
        running.append(job)
        in_thread(lambda: [run(job)])

    def announce() -> Iterator[list[Job] | None]:
        yield from batches
        yield None

    waiting: list[Job] = []
    running: list[Job] = []
    slots, is_building, failure = 0, True, None
    in_thread(announce)
    in_thread(lambda: limits)
    while running or (not failure and (is_building or waiting)):
        event = events.get()
        if event is None:
            is_building = False
        elif isinstance(event, Exception):
            failure = event
        elif isinstance(event, int):
            slots = event
        elif isinstance(event, Outcome):
            running.remove(event.job)
            yield event
        else:
            waiting += event
        while not failure and (job := next_job(waiting, running, slots)):
            start(job)
    if failure:
        raise failure


def run_job(job: Job) -> Outcome:
    program, began = job.test.program, time.monotonic()
    # A pipe would stay open in processes that outlive the test.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        try:
            status = subprocess.run(
                [program.file, "--exact", job.test.name, "--color=never"],
                cwd=program.folder,
                env=job.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                timeout=LIMIT_SECONDS,
                check=False,
            ).returncode
        except (OSError, subprocess.TimeoutExpired) as error:
            print(error, file=output)
            status = 1
        output.seek(0)
        text = output.read()
    result = judge(status, text)
    if result == Result.SKIPPED:
        reason = re.search(r"\bignored(?: \((.*)\)|, (.*))$", text, re.MULTILINE)
        text = (reason[1] or reason[2]) if reason else "it is marked as ignored"
    return Outcome(job, result, time.monotonic() - began, text)


def judge(status: int, text: str) -> Result:
    """A test passes only if its program says so: a process can end successfully without having run it."""
    counts = re.findall(r"^test result: ok\. (\d+) passed; 0 failed; (\d+) ignored", text, re.MULTILINE)
    if status != 0 or not counts:
        return Result.FAILED
    return {("1", "0"): Result.PASSED, ("0", "1"): Result.SKIPPED}.get(counts[-1], Result.FAILED)
