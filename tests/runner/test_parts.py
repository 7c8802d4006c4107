"""The parts of the full tier run everything, and nothing twice."""

import itertools
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from areas import WHOLE
from parts import BINARY_PARTS, PARTS, RUST_PARTS
from steps import Steps


class Parts(unittest.TestCase):
    def setUp(self):
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch("shutil.which"))

    def steps(self, tier, part=None):
        steps = Steps(tier, WHOLE, self.scratch, part)
        return [step for step in [*steps.side_by_side(), *steps.last()] if part in (None, step.part)]

    def test_every_step_is_in_exactly_one_part(self):
        by_part = [[step.name for step in self.steps("full", part)] for part in PARTS]
        names = sum(by_part, [])
        self.assertTrue(all(by_part), "a part is empty")
        self.assertCountEqual(names, {step.name for step in self.steps("full")})
        only_by_default = {step.name for step in self.steps("default")} - set(names)
        self.assertEqual(only_by_default, {"Rust tests", "seeds of whole brokers"})

    def test_every_rust_test_is_in_exactly_one_part_whichever_filters_match_it(self):
        filters = [step.command[-1] for step in self.steps("full") if step.name.startswith("Rust tests of")]
        terms = [tests for tests in RUST_PARTS.values() if tests != "all()"]
        for matches in itertools.product(["False", "True"], repeat=len(terms)):
            verdicts = ", ".join(filters)
            for term, is_match in [*zip(terms, matches, strict=True), ("all()", "True")]:
                verdicts = verdicts.replace(f"({term})", is_match)
            self.assertEqual(sum(eval(verdicts.replace("&", "and"))), 1, matches)

    def test_no_two_steps_share_a_report(self):
        reports = [step.report for part in PARTS for step in self.steps("full", part) if step.report]
        self.assertCountEqual(reports, set(reports))

    def test_a_given_binary_is_tested_without_a_build(self):
        for part in BINARY_PARTS:
            steps = Steps("full", WHOLE, self.scratch, part, Path("/given"))
            self.assertEqual(steps.builds(with_binary=True), [])
            for step in [*steps.side_by_side(), *steps.last()]:
                self.assertTrue(step.part != part or "/given" in str(step.command), step.name)
