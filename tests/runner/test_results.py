"""What the summary of tests/run counts as passed, failed and skipped."""

import contextlib
import io
import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import results

HOST = "doctor --fix on this host (THALWEG_CHANGE_HOST=1 is not set)"


def run(log="", code=0, cases=None, no_skips=False, quick=None):
    """Summarizes a run of one step: the output, the exit code and the list of what was left out."""
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()) as output:
        Path(folder, "steps").write_text(f"1 {code} 0 a step\n")
        Path(folder, "1.log").write_text(log)
        if quick:
            Path(folder, "steps").write_text(f"1 {code} 0 a step\n2 0 0 {results.QUICK_STEP}\n")
            Path(folder, "2.log").write_text(quick)
        if cases:
            named = cases.items() if isinstance(cases, dict) else enumerate(cases)
            report = "".join(f'<testcase classname="c::suites" name="{n}">{it}</testcase>' for n, it in named)
            Path(folder, "1.xml").write_text(f"<testsuites><testsuite>{report}</testsuite></testsuites>")
        with mock.patch.dict(os.environ, THALWEG_NO_SKIPS=str(int(no_skips))):
            code = results.summarize(Path(folder))
        return output.getvalue(), code, Path(folder, "left-out").read_text()


def summary(*arguments, **options):
    """The last line and the exit code."""
    output, code, _ = run(*arguments, **options)
    return output.splitlines()[-1], code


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

    def test_a_run_that_skips_everything_fails(self):
        self.assertEqual(summary("test a ... skipped 'why'"), ("0 passed, 0 failed, 1 skipped", 1))

    def test_failures_and_timeouts_count_once(self):
        cases = ["", "<failure/>", "<error/>"]
        self.assertEqual(summary(cases=cases, code=100), ("1 passed, 2 failed, 0 skipped", 1))

    def test_a_step_that_reports_no_tests_counts_by_its_exit_code(self):
        self.assertEqual(summary("fine"), ("1 passed, 0 failed, 0 skipped", 0))
        self.assertEqual(summary("error: could not compile", 101), ("0 passed, 1 failed, 0 skipped", 1))

    def test_a_case_counts_once_and_fails_if_any_run_does(self):
        log = "test a [x] ... ok\ntest a [y] ... ok in 2 s\ntest b [x] ... FAILED\ntest b [y] ... ok\n"
        self.assertEqual(summary(log + "test c ... ignored", 1), ("1 passed, 1 failed, 1 skipped", 1))
        cases = {"contract::sim::a": "", "contract::uring::a": "", "model::a": ""}
        self.assertEqual(summary(cases=cases), ("2 passed, 0 failed, 0 skipped", 0))

    def test_a_script_that_dies_after_its_passes_has_failed(self):
        self.assertEqual(summary("test a ... ok", 124), ("1 passed, 1 failed, 0 skipped", 1))

    def test_what_is_left_out_is_listed_and_not_counted(self):
        log = "test a [x] ... ok\ntest a [y] ... left out\ntest b ... left out"
        self.assertEqual(summary(log, no_skips=True), ("1 passed, 0 failed, 0 skipped", 0))
        self.assertEqual(run(log)[2], "a step: a [y]\na step: b\n")
        self.assertEqual(run(cases=['<skipped message="does not match a filter"/>'])[2], "c::suites: 0\n")

    def test_a_case_of_the_quick_tier_counts_once_and_is_not_left_out(self):
        filtered = '<skipped message="does not match a filter"/>'
        cases = {"contract::sim::a": filtered, "contract::blocking::a": "", "b": filtered, "c": filtered}
        log = "test contract::sim::a ... ok\ntest b ... FAILED\n"
        self.assertEqual(summary(cases=cases, quick=log), ("1 passed, 1 failed, 0 skipped", 1))
        self.assertEqual(run(cases=cases, quick=log)[2], "c::suites: c\n")

    def test_the_cause_of_each_failure_is_repeated(self):
        shown = run("test a ... ok\ntest b ... FAILED\nthe cause\ntest c ... ok", 1)[0]
        self.assertIn("test b ... FAILED\n  | the cause\nFAILED: ", shown)
        self.assertIn("c::suites 0\n  | it panicked\n", run(cases=["<failure>it panicked</failure>"])[0])
        self.assertIn("a step\n  | cannot compile\n", run("cannot compile", 101)[0])
