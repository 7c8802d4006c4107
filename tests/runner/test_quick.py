"""The quick tier's script, with a stand-in for Cargo."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from parts import ROOT

FILTERS = re.findall(r"^\w\S*", (ROOT / "tests/runner/quick-filters").read_text(), re.M)
CARGO = """#!/bin/sh
case "$*" in *--list*) echo "$LISTED" ;; *) echo "$OUTPUT"; exit "$CODE" ;; esac
"""
PASSING = "test result: ok. 3 passed; 0 failed; 0 ignored\n"


class Quick(unittest.TestCase):
    def run_script(self, *arguments, output=PASSING * 2, code=0, filters=FILTERS):
        cargo = Path(self.enterContext(tempfile.TemporaryDirectory()), "cargo")
        cargo.write_text(CARGO)
        cargo.chmod(0o755)
        env = {"PATH": f"{cargo.parent}:{os.defpath}", "OUTPUT": output, "CODE": str(code),
               "LISTED": "\n".join(f"a::{name}b: test" for name in filters)}
        ran = subprocess.run([ROOT / "tests/run", *arguments], env=env, capture_output=True, text=True)
        return ran.returncode, ran.stdout + ran.stderr

    def test_it_adds_up_the_results_and_names_the_larger_tiers(self):
        for arguments in [], ["quick"]:
            code, output = self.run_script(*arguments)
            self.assertEqual(code, 0)
            self.assertRegex(output, r"(?s)\n6 passed, 0 failed, 0 skipped\n.*tests/run ci.*tests/run full")

    def test_a_failure_or_a_crash_fails_it(self):
        failing = "test result: FAILED. 1 passed; 2 failed; 0 ignored\n"
        for shown, summary in (failing + PASSING, "4 passed, 2 failed"), (PASSING, "3 passed, 1 failed"):
            code, output = self.run_script(output=shown, code=101)
            self.assertEqual(code, 101)
            self.assertIn(f"\n{summary}, 0 skipped\n", output)

    def test_a_test_that_cannot_run_counts_as_skipped(self):
        code, output = self.run_script(output="!! NOT RUN: this (why)\n" + PASSING)
        self.assertEqual(code, 0)
        self.assertIn("\n2 passed, 0 failed, 1 skipped\n", output)

    def test_a_filter_that_matches_no_test_fails_it(self):
        code, output = self.run_script(filters=FILTERS[:-1])
        self.assertEqual(code, 1)
        self.assertIn(f"{FILTERS[-1]} in tests/runner/quick-filters matches no test", output)
