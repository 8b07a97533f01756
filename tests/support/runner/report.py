"""Prints results as they arrive, records them in files, and ends with a summary."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from pathlib import Path

from pool import Outcome, Result
from programs import Test
from tiers import TIERS

# A quicker test only counts towards its program's line.
NOTABLE_SECONDS = 5


class Report:
    def __init__(self, stem: Path) -> None:
        """Starts the files STEM.tsv, with each test's duration, and STEM.log, with its output."""
        stem.parent.mkdir(parents=True, exist_ok=True)
        self.times, self.log = stem.with_suffix(".tsv"), stem.with_suffix(".log")
        self.times.write_text("seconds\tresult\tprogram\ttest\n")
        self.log.write_text("")
        self.began = time.monotonic()
        self.expected: Counter[str] = Counter()
        self.results: defaultdict[str, Counter[Result]] = defaultdict(Counter)
        self.failed: list[Test] = []
        # Names of tests and of whole programs, by reason.
        self.skipped: defaultdict[str, list[str]] = defaultdict(list)
        # Numbers of tests in the tiers that were not selected.
        self.left_out: Counter[str] = Counter()

    def add(self, outcome: Outcome) -> None:
        test, result = outcome.job.test, outcome.result
        with self.times.open("a") as times, self.log.open("a") as log:
            print(f"{outcome.seconds:.2f}\t{result.value}\t{test.program.name}\t{test.name}", file=times)
            print(f"--- {test} {result.value}\n{outcome.text.strip()}", file=log)
        if result == Result.SKIPPED:
            self.skipped[outcome.text].append(str(test))
        elif result == Result.FAILED or outcome.seconds >= NOTABLE_SECONDS:
            self.say(f"{test}: {result.value} in {outcome.seconds:.0f} s")
        if result == Result.FAILED:
            self.failed.append(test)
            print(outcome.text, flush=True)
        results = self.results[test.program.name]
        results[result] += 1
        if sum(results.values()) == self.expected[test.program.name]:
            self.say(f"{test.program.name}: {tally(results)}")

    def say(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        print(f"[{minutes:2}:{seconds:02}] {text}", flush=True)

    def conclude(self) -> bool:
        """Prints the summary, and returns whether tests have passed and none has failed."""
        print()
        self.say(f"done; durations are in {self.times}, outputs in {self.log.name} beside it")
        for reason, names in self.skipped.items():
            print(f"Not run, {reason}:", *sorted(set(names)), sep="\n  ")
        if self.failed:
            print("Failed:", *self.failed, sep="\n  ")
        if self.left_out:
            print("`tests/run all` adds:")
        for tier, content in TIERS.items():
            if self.left_out[tier]:
                print(f"  {self.left_out[tier]} tests of the tier {tier}: {content}")
        total = sum(self.results.values(), Counter[Result]())
        print(tally(total))
        return total[Result.PASSED] > 0 and not self.failed


def tally(results: Counter[Result]) -> str:
    counts = f"{results[Result.PASSED]} passed, {results[Result.FAILED]} failed"
    return f"{counts}, {results[Result.SKIPPED]} skipped" if results[Result.SKIPPED] else counts
