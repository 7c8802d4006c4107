"""The full tier runs everything once, and CI only what it has installed."""

import itertools
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from areas import AREAS
from parts import BINARY_PARTS, PARTS, RUST_PARTS, has_packaging_changed
from steps import Steps


class Parts(unittest.TestCase):
    def setUp(self):
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch("shutil.which"))

    def steps(self, what, part=None):
        return Steps(what, self.scratch, part).selected()

    def test_every_step_is_in_exactly_one_part(self):
        by_part = [[step.name for step in self.steps("full", part)] for part in PARTS]
        names = sum(by_part, [])
        self.assertTrue(all(by_part), "a part is empty")
        self.assertCountEqual(names, set(names))
        in_areas = {step.name for area in AREAS for step in self.steps(area)}
        self.assertEqual(in_areas - set(names), {"Rust tests"})
        # Each of these is a selection from a step of the full tier.
        only_in_ci = {step.name.partition(" [")[0] for step in self.steps("ci") if step.name not in names}
        samples = {"Rust tests", "./tests/run", "Kafka clients", "transactions", "operating a cluster"}
        samples.add("a container's limits")
        self.assertEqual(only_in_ci, {*samples, "producing, consuming and forwarding", "lint"})

    def test_ci_needs_few_tools_and_not_the_feature_etcd(self):
        needs = {need for step in self.steps("ci") for need in step.needs}
        for_hosts = {"ip", "nft", "ss", "tc"}
        self.assertEqual(needs, {"thalweg", "clients", "minio", "polars", "kcat", "venv", "xz", *for_hosts})
        self.assertNotIn("/etcd", str([step.command for step in self.steps("ci")]))

    def test_every_rust_test_is_in_exactly_one_part_whichever_filters_match_it(self):
        filters = [self.steps("full", part) for part in RUST_PARTS]
        filters = [step.command[-1] for step in sum(filters, []) if step.name.startswith("Rust tests of")]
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
            steps = Steps("full", self.scratch, part, Path("/given"))
            self.assertEqual(steps.builds(with_binary=True), [])
            for step in steps.selected():
                self.assertIn("/given", str(step.command), step.name)


class Packaging(unittest.TestCase):
    MANIFEST = 'version = "0.1.0"\nthalweg-io = { path = "io", version = "0.1.0" }\nlibc = "0.2"\n'

    def git(self, *arguments):
        identity = ["-c", "user.name=a", "-c", "user.email=a@localhost", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", *identity, *arguments], cwd=self.root, text=True).strip()

    def release(self, manifest):
        (self.root / "Cargo.toml").write_text(manifest)
        self.git("add", "Cargo.toml")
        self.git("commit", "--message=release")
        (self.root / f"tests/golden/released/{self.git('rev-parse', '--short', 'HEAD')}.tar.xz").touch()

    def setUp(self):
        # A git hook sets variables that name the checkout's repository.
        others = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        self.enterContext(mock.patch.dict(os.environ, others, clear=True))
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / "tests/golden/released").mkdir(parents=True)
        self.git("init", "--quiet")

    def test_a_new_dependency_since_the_last_release_is_a_change_but_our_version_is_not(self):
        self.release("")
        self.release(self.MANIFEST)
        for old, new, is_change in ("", "", False), ("0.1.0", "0.1.1", False), ("0.2", "0.3", True):
            (self.root / "Cargo.toml").write_text(self.MANIFEST.replace(old, new))
            self.assertEqual(has_packaging_changed(self.root), is_change, new)

    def test_a_release_that_git_does_not_know_counts_as_a_change(self):
        self.release(self.MANIFEST)
        (self.root / "tests/golden/released/1234567.tar.xz").touch()
        self.assertTrue(has_packaging_changed(self.root))
