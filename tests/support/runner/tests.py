"""Tests of the runner: `python3 -B tests/support/runner/tests.py`."""

import contextlib
import io
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import load
import main
import pool
import programs
from pool import Job, Outcome, Result
from programs import Broken, Program, Test
from report import Report
from suites import SUITES
from tiers import TIERS, Rules

PASSED = "test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured"


def test(program, name):
    return Test(Program(program, Path(), Path()), name)


def job(name="case", **needs):
    return Job(test("cluster", name), {}, **needs)


class Tiers(unittest.TestCase):
    def test_first_rule_decides_and_the_rest_is_basic(self):
        rules = Rules("basic cluster a::main  # why\n\nextended cluster *")
        tests = [test("cluster", "a::main"), test("cluster", "a::other"), test("raft", "a::other")]
        self.assertEqual(list(map(rules.tier, tests)), ["basic", "extended", "basic"])

    def test_timed_case_also_stays_in_an_earlier_tier(self):
        rules = Rules("extended cluster *\ntimed * *::quick")
        tests = [test("cluster", "a::quick"), test("cluster", "a::other"), test("raft", "a::quick")]
        self.assertEqual(list(map(rules.tiers, tests)), [{"extended", "timed"}, {"extended"}, {"timed"}])

    def test_rule_of_a_renamed_test_is_found(self):
        rules = Rules("basic cluster old\nengines cluster new")
        self.assertEqual(list(map(str, rules.unused([test("cluster", "new")]))), ["basic cluster old"])

    def test_unknown_tier_is_refused(self):
        self.assertRaises(Broken, Rules, "never cluster *")

    def test_only_whole_programs_are_isolated(self):
        rules = Rules("namespaces lb/* *\nnamespaces raft some::*")
        self.assertTrue(rules.is_isolated(test("lb/kernel", "").program))
        self.assertFalse(rules.is_isolated(test("raft", "").program))

    def test_programs_are_named_by_package_and_target(self):
        def name(package, kind, target):
            artifact = {"package_id": f"path+file:///x#{package}@0.5.0", "target": {"kind": [kind], "name": target}}
            return programs.name_of(artifact)

        self.assertEqual(name("weft-raft", "lib", "weft_raft"), "raft")
        self.assertEqual(name("weft-lb", "test", "kernel"), "lb/kernel")
        self.assertEqual(name("weft-cluster-tests", "test", "cluster"), "cluster")


class Suites(unittest.TestCase):
    def test_each_suite_has_its_script_and_its_own_name(self):
        for name, suite in SUITES.items():
            self.assertNotIn(name, [*TIERS, "all"])
            for word in suite.command.split():
                self.assertTrue("/" not in word or (programs.ROOT / word).is_file(), word)


class Scheduling(unittest.TestCase):
    def test_queued_engine_lab_leaves_its_slot_to_others(self):
        running = [job(has_engines=True) for _ in range(pool.ENGINE_LABS)]
        engines, plain = job(has_engines=True), job()
        self.assertIs(pool.next_job([engines, plain], running, 6), plain)
        self.assertIsNone(pool.next_job([engines], running, 6))
        self.assertIs(pool.next_job([plain, engines], running[1:], 6), engines)

    def test_slots_are_a_limit(self):
        self.assertIsNone(pool.next_job([job()], [job(), job()], 2))

    def test_tests_start_during_the_build_and_all_run_once(self):
        jobs, started = [job(), job(), job(has_engines=True)], threading.Event()

        def batches():
            yield jobs[:2]
            self.assertTrue(started.wait(60))
            yield jobs[2:]

        def run(job):
            started.set()
            return Outcome(job, Result.PASSED, 0, "")

        self.assertCountEqual([outcome.job for outcome in pool.run_all(batches(), [2], run)], jobs)

    def test_further_slot_is_used_before_a_test_ends(self):
        started, both = threading.Event(), threading.Barrier(2)

        def limits():
            yield 1
            self.assertTrue(started.wait(60))
            yield 2

        def run(job):
            started.set()
            both.wait(60)
            return Outcome(job, Result.PASSED, 0, "")

        self.assertEqual(len(list(pool.run_all([[job(), job()]], limits(), run))), 2)

    def test_failed_build_fails_the_run(self):
        def batches():
            yield [job()]
            raise Broken

        with self.assertRaises(Broken):
            list(pool.run_all(batches(), [2], lambda job: Outcome(job, Result.PASSED, 0, "")))


class Load(unittest.TestCase):
    def test_only_own_processors_count(self):
        stat = "cpu  9 9 9 9 9 9 9 9 9 9\ncpu1 1 2 3 40 50 6 7 8 1 1\ncpu10 9 9 9 9 9 9 9 9 9 9\nctxt 9\n"
        self.assertEqual(load.parse_ticks(stat, {1}), load.Ticks(idle=90, total=117))

    def test_slots_follow_the_idle_time_within_bounds(self):
        before, busy, idle = load.Ticks(900, 1000), load.Ticks(901, 1200), load.Ticks(950, 1200)
        self.assertEqual(load.next_slots(load.MAX_SLOTS, before, busy), load.MAX_SLOTS - 1)
        self.assertEqual(load.next_slots(load.MIN_SLOTS, before, busy), load.MIN_SLOTS)
        self.assertEqual(load.next_slots(load.MIN_SLOTS, before, idle), load.MIN_SLOTS + 1)
        self.assertEqual(load.next_slots(load.MAX_SLOTS, before, idle), load.MAX_SLOTS)


class Verdicts(unittest.TestCase):
    def test_passing_takes_the_status_and_the_count(self):
        self.assertEqual(pool.judge(0, PASSED), Result.PASSED)
        for status, text in [(1, PASSED), (0, ""), (0, PASSED.replace("1 passed", "0 passed"))]:
            self.assertEqual(pool.judge(status, text), Result.FAILED)

    def test_summary_names_what_did_not_pass(self):
        def conclude(*results):
            with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()) as printed:
                report = Report(Path(folder, "basic"))
                report.left_out["extended"] = 7
                for result in results:
                    report.add(Outcome(job(result.name), result, 1.5, "needs root"))
                self.assertEqual(report.times.read_text().count("1.50\t"), len(results))
                return report.conclude(), printed.getvalue()

        has_passed, printed = conclude(*Result)
        self.assertFalse(has_passed)
        for part in ["Not run, needs root:\n  cluster SKIPPED", "Failed:\n  cluster FAILED", "7 tests of the tier ext"]:
            self.assertIn(part, printed)
        self.assertTrue(printed.endswith("\n1 passed, 1 failed, 1 skipped\n"))
        self.assertTrue(conclude(Result.PASSED, Result.SKIPPED)[0])
        self.assertFalse(conclude(Result.SKIPPED)[0])


class Commands(unittest.TestCase):
    """A workspace with one unit test and one kernel test, whose programs are scripts."""

    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        self.printed = self.stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        file = self.script("program", f'[ "$1" = --list ] && echo "one: test" || echo "{PASSED}"')
        built = [Program(name, file, self.folder) for name in ("lb", "lb/kernel")]
        self.stack.enter_context(mock.patch("programs.build_tests", return_value=built))
        self.stack.enter_context(mock.patch("main.TARGET", self.folder))
        self.stack.enter_context(mock.patch.dict("os.environ", PATH=str(self.folder), WEFT_PROGRAM="unused"))

    def script(self, name, text):
        file = self.folder / name
        file.write_text(f"#!/bin/sh\n{text}\n")
        file.chmod(0o755)
        return file

    def run_basic(self):
        self.assertTrue(main.run_tiers(Rules("namespaces lb/* *"), main.Selection("basic", [], repeat=3)))
        return self.printed.getvalue()

    def test_each_test_is_repeated(self):
        self.script("unshare", "exit 0")
        self.assertIn("\n6 passed, 0 failed\n", self.run_basic())

    def test_timed_tests_run_last_and_alone(self):
        self.script("unshare", "exit 0")
        calls = self.folder / "calls"
        record = f'echo "$WEFT_TEST_DURATIONS" >>{calls}'
        self.script("program", f'[ "$1" = --list ] && echo "one: test" && exit\n{record}; echo "{PASSED}"')
        self.assertTrue(main.run_tiers(Rules("basic * *\ntimed lb *"), main.Selection("all", [], repeat=2)))
        modes = calls.read_text().split()
        self.assertEqual(sorted(modes[:4]), ["report", "report", "unlisted", "unlisted"])
        self.assertEqual(modes[4:], ["assert", "assert"])

    def test_without_namespaces_the_rest_is_named(self):
        self.script("unshare", "echo refused >&2; exit 1")
        self.assertRegex(self.run_basic(), r"needs namespaces \(refused; .*\n  lb/kernel, all tests\n3 passed")

    def test_check_finds_a_test_outside_the_tiers(self):
        self.script("cargo", "echo one: test; echo one: test")
        self.assertTrue(main.check(Rules("")))
        self.script("cargo", "echo one: test; echo one: test; echo example: test")
        self.assertRaisesRegex(Broken, "^no tier contains example$", main.check, Rules(""))

    def test_wrong_flag_installs_nothing(self):
        self.stack.enter_context(contextlib.redirect_stderr(io.StringIO()))
        with mock.patch("sys.argv", ["run", "all", "--bogus"]), mock.patch("main.install_all_tools") as install:
            self.assertRaises(SystemExit, main.main)
        install.assert_not_called()


if __name__ == "__main__":
    unittest.main()
