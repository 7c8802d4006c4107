"""What the summary of tests/run counts as passed, failed and skipped."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HOST = "doctor --fix on this host (THALWEG_CHANGE_HOST=1 is not set)"


def run(log="", code=0, cases=None, no_skips=False):
    """Summarizes a run of one step."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "steps").write_text(f"1 {code} 0 a step\n")
        Path(folder, "1.log").write_text(log)
        if cases:
            report = "".join(f'<testcase classname="c" name="n">{case}</testcase>' for case in cases)
            Path(folder, "1.xml").write_text(f"<testsuites><testsuite>{report}</testsuite></testsuites>")
        env = {**os.environ, "THALWEG_NO_SKIPS": str(int(no_skips))}
        command = [sys.executable, Path(__file__).with_name("results.py"), folder]
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)


def summary(*arguments, **options):
    """The last line and the exit code."""
    ran = run(*arguments, **options)
    return ran.stdout.splitlines()[-1], ran.returncode


def notice(text):
    return f"<system-out>!! NOT RUN: {text}\n</system-out>"


class Summary(unittest.TestCase):
    def test_a_test_that_did_not_run_is_skipped_and_not_passed(self):
        cases = ["", notice("x (y)"), "<skipped/>"]
        self.assertEqual(summary(cases=cases), ("1 passed, 0 failed, 2 skipped", 0))

    def test_in_ci_only_a_listed_notice_may_skip(self):
        cases = [notice(HOST), notice("x (y)"), notice(HOST) + notice("x (y)"), "<skipped/>"]
        self.assertEqual(summary(cases=cases, no_skips=True), ("0 passed, 3 failed, 1 skipped", 1))
        self.assertEqual(summary("!! NOT RUN: x (y)", no_skips=True), ("0 passed, 1 failed, 0 skipped", 1))

    def test_failures_and_timeouts_count_once(self):
        cases = ["", "<failure/>", "<error/>"]
        self.assertEqual(summary(cases=cases, code=100), ("1 passed, 2 failed, 0 skipped", 1))

    def test_a_step_that_reports_no_tests_counts_by_its_exit_code(self):
        self.assertEqual(summary("fine"), ("1 passed, 0 failed, 0 skipped", 0))
        self.assertEqual(summary("error: could not compile", 101), ("0 passed, 1 failed, 0 skipped", 1))

    def test_the_totals_of_a_log_are_added_up(self):
        log = "test a ... ignored\ntest result: ok. 3 passed; 0 failed;\n"
        log += "test result: FAILED. 1 passed; 2 failed;"
        self.assertEqual(summary(log, 1), ("4 passed, 2 failed, 1 skipped", 1))

    def test_the_cause_of_each_failure_is_repeated(self):
        shown = run("test a ... ok\ntest b ... FAILED\nthe cause\ntest c ... ok", 1).stdout
        self.assertIn("test b ... FAILED\n  | the cause\nFAILED: ", shown)
        self.assertIn("c n\n  | it panicked\n", run(cases=["<failure>it panicked</failure>"]).stdout)
        self.assertIn("a step\n  | cannot compile\n", run("cannot compile", 101).stdout)
