"""Selects and runs the tests. tests/run starts this, and has the usage."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import load
import pool
import programs
from pool import Job
from programs import CARGO_TEST, ROOT, TARGET, Broken, Test
from report import Report
from suites import SUITES, Suite
from tiers import BASIC, TIERS, TIMED, Rules

DURATIONS = "WEFT_TEST_DURATIONS"
REQUIRE_TOOLS = "WEFT_TEST_REQUIRE_TOOLS"
APPARMOR_LIMIT = Path("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")


@dataclass(frozen=True)
class Selection:
    name: str
    # A test must contain one of them, if there are any.
    texts: list[str]
    repeat: int

    def has_tier(self, tier: str) -> bool:
        return self.name in (tier, "all")

    def has_text_of(self, test: Test) -> bool:
        return not self.texts or any(text in str(test) for text in self.texts)


def main() -> bool:
    if sys.argv[1:] and sys.argv[1] in SUITES:
        return run_suite(SUITES[sys.argv[1]], sys.argv[2:])
    parser = argparse.ArgumentParser(prog="tests/run", add_help=False, allow_abbrev=False, usage="see --help")
    parser.add_argument("--repeat", type=count, default=1)
    parser.add_argument("--check", action="store_true")
    # Everything after `--` belongs to the test programs.
    own = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    options, words = parser.parse_known_args(sys.argv[1:own])
    words = words + sys.argv[own:] or [BASIC]
    rules = Rules((ROOT / "tests/support/tiers").read_text())
    if options.check:
        return check(rules)
    if words[0] not in [*TIERS, "all"]:
        install_all_tools()
        return run_cargo(words, options.repeat)
    for word in words:
        if word.startswith("-"):
            parser.error(f"`{word}` does not apply to a tier; pass arguments of cargo without a tier")
    if words[0] != BASIC:
        install_all_tools()
    return run_tiers(rules, Selection(words[0], words[1:], options.repeat))


def count(text: str) -> int:
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"`{text}` is no count; write a number from 1")
    return int(text)


def install_all_tools() -> None:
    if subprocess.call([ROOT / "tests/run", "--install", "cargo"]):
        raise Broken("tools are missing; `cargo test --workspace` runs the cases that do not need them")
    os.environ[REQUIRE_TOOLS] = "1"
    # If this fails, so do the cases that need that Docker, but no others.
    subprocess.call([ROOT / "tests/support/docker"], stdout=subprocess.DEVNULL)


def run_suite(suite: Suite, arguments: list[str]) -> bool:
    if suite.tools and subprocess.call([ROOT / "tests/run", "--install", *suite.tools]):
        raise Broken("tools are missing")
    if suite.needs_build:
        programs.build_weft()
    return subprocess.call([*suite.command.split(), *arguments], cwd=ROOT) == 0


def run_cargo(arguments: list[str], repeat: int) -> bool:
    # Many tests wait for disks, sockets and elections.
    os.environ.setdefault("RUST_TEST_THREADS", str(4 * len(load.PROCESSORS)))
    return all(subprocess.call([*CARGO_TEST, "--no-fail-fast", *arguments]) == 0 for _ in range(repeat))


def run_tiers(rules: Rules, selection: Selection) -> bool:
    report = Report(TARGET / "test-results" / selection.name)
    obstacle = namespace_obstacle()
    report.say("building weft, then the tests; each test starts as soon as it is built")
    environment = programs.cargo_environment()
    if "WEFT_PROGRAM" not in environment:
        environment["WEFT_PROGRAM"] = str(programs.build_weft())
    # A basic test fails if it names a tool of another tier, also where that tool is installed.
    basic = {**environment, "WEFT_TEST_ONLY_BASIC_TOOLS": "1"}

    timed: list[Job] = []

    def job(test: Test) -> Job:
        variables = basic if rules.tier(test) == BASIC else environment
        durations = "report" if TIMED in rules.tiers(test) else "unlisted"
        return Job(test, {**variables, DURATIONS: durations}, has_engines=rules.needs(test, "engines"))

    def batches() -> Iterator[list[Job]]:
        for program in programs.build_tests():
            if obstacle and rules.is_isolated(program):
                report.skipped[obstacle].append(f"{program.name}, all tests")
                continue
            parallel = []
            for test in filter(selection.has_text_of, programs.tests_of(program)):
                for tier in rules.tiers(test):
                    if not selection.has_tier(tier):
                        report.left_out[tier] += 1
                        continue
                    report.expected[program.name] += selection.repeat
                    if tier == TIMED:
                        timed.extend(Job(test, {**environment, DURATIONS: "assert"}) for _ in range(selection.repeat))
                    else:
                        parallel.append(test)
            yield list(map(job, parallel * selection.repeat))

    # Repeats look for failures under load.
    limits = [load.MAX_SLOTS] if selection.repeat > 1 else load.adaptive_slots()
    for outcome in pool.run_all(batches(), limits, pool.run_job):
        report.add(outcome)
    # Only now have the compiler and all other tests ended.
    for alone in timed:
        report.add(pool.run_job(alone))
    return report.conclude()


def namespace_obstacle() -> str | None:
    """Returns why this user cannot create namespaces. It does not ask weft, whose bug would then skip tests."""
    user = ["--map-root-user"] if os.geteuid() else []
    command = ["unshare", *user, "--net", "--mount", "--pid", "--fork", "--mount-proc", "true"]
    tried = subprocess.run(command, capture_output=True, text=True, check=False)
    if tried.returncode == 0:
        return None
    remedy = "run as root, outside a container or in a privileged one"
    if user and APPARMOR_LIMIT.exists() and APPARMOR_LIMIT.read_text().strip() == "1":
        remedy = f"`sudo sysctl kernel.{APPARMOR_LIMIT.name}=0` permits them"
    return f"needs namespaces ({tried.stderr.strip()}; {remedy})"


def check(rules: Rules) -> bool:
    """Compares the tiers with the tests that cargo itself finds."""
    tests = [test for program in programs.build_tests() for test in programs.tests_of(program)]
    listed = subprocess.run([*CARGO_TEST, "--", "--list"], capture_output=True, text=True, check=False)
    if listed.returncode:
        raise Broken(f"cargo does not list the tests: {listed.stderr}")
    missing = Counter(programs.names_in(listed.stdout)) - Counter(test.name for test in tests)
    faults = [f"no tier contains {name}" for name in missing]
    faults += [f"several tests are called {test}" for test, number in Counter(tests).items() if number > 1]
    faults += [f"`{rule}` in tests/support/tiers matches no test" for rule in rules.unused(tests)]
    if faults:
        raise Broken("\n".join(faults))
    sizes = Counter(tier for test in tests for tier in rules.tiers(test))
    print(f"the tiers contain all {len(tests)} tests:", ", ".join(f"{sizes[tier]} {tier}" for tier in TIERS))
    return True


if __name__ == "__main__":
    # A background job starts with these ignored. Tests of signals would inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    try:
        sys.exit(0 if main() else 1)
    except Broken as error:
        sys.exit(f"tests/run: {error}")
