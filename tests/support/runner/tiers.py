"""Reads tests/support/tiers, which assigns each test to a tier and says what it needs."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from fnmatch import fnmatchcase

from programs import Broken, Program, Test

BASIC = "basic"
TIMED = "timed"
# With what each one contains.
TIERS = {
    BASIC: "unit and kernel tests, and the main path of each network feature",
    "extended": "stacks with Docker, the usual cases and failures of each feature, and slow unit tests",
    "upgrade": "the programs and the data of releases, with this version",
    "docker": "further cases with Docker: images, storage, placement, real programs and failures",
    "failures": "damaged files, slow links, lost hosts, broken paths and their diagnosis",
    "variants": "further drivers, options and runtimes, host firewalls, the fast path and the web page",
    "topologies": "further kinds of NAT, changing addresses, congested links and refused joins",
    "repeats": "the longest random tests, and cluster cases again with and without the fast path",
    TIMED: "the cases that limit a duration, one at a time",
}
NEEDS = ("namespaces", "engines")


@dataclass(frozen=True)
class Rule:
    """A line of the file. Its program and its test are shell patterns."""

    word: str
    program: str
    test: str

    def matches(self, test: Test) -> bool:
        return fnmatchcase(test.program.name, self.program) and fnmatchcase(test.name, self.test)

    def __str__(self) -> str:
        return f"{self.word} {self.program} {self.test}"


class Rules:
    def __init__(self, text: str) -> None:
        self.rules = []
        for line in text.splitlines():
            words = line.partition("#")[0].split()
            if not words:
                continue
            if len(words) != 3 or words[0] not in [*TIERS, *NEEDS]:
                form = f"{'|'.join([*TIERS, *NEEDS])} PROGRAM TEST"
                raise Broken(f"tests/support/tiers has the malformed line `{line}`; write `{form}`")
            self.rules.append(Rule(*words))

    def tier(self, test: Test) -> str:
        return next((rule.word for rule in self.rules if rule.word in TIERS and rule.matches(test)), BASIC)

    def tiers(self, test: Test) -> set[str]:
        """Returns a test's own tier, and also `timed` if it runs there again."""
        return {self.tier(test), TIMED} if self.needs(test, TIMED) else {self.tier(test)}

    def needs(self, test: Test, need: str) -> bool:
        return any(rule.word == need and rule.matches(test) for rule in self.rules)

    def is_isolated(self, program: Program) -> bool:
        """Returns whether all tests of a program need namespaces. It may not even list them without."""
        return self.needs(Test(program, "*"), "namespaces")

    def unused(self, tests: Collection[Test]) -> list[Rule]:
        """Returns the rules that match nothing, as after a test was renamed."""
        return [rule for rule in self.rules if not any(map(rule.matches, tests))]
