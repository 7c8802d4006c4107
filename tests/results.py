#!/usr/bin/env python3
"""Counts the results of the steps of tests/run, and prints the summary.

    tests/results.py FOLDER

FOLDER/steps has a line for each step: number, exit code, seconds and name. NUMBER.log is its output, and
NUMBER.xml is nextest's JUnit report if it wrote one. A test that printed `!! NOT RUN: what (why)` counts
as skipped, not as passed. With THALWEG_NO_SKIPS=1 it counts as failed, unless tests/allowed-skips lists the
notice.
"""

import os
import re
import sys
from collections import Counter
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from xml.etree import ElementTree

ALLOWED = Path(__file__).with_name("allowed-skips")
NOTICE = re.compile(r"!! NOT RUN: (.*)")
#: A script's report of a failed test, up to the next test's line.
FAILURE = re.compile(r"^test .* \.\.\. (?:FAILED|failed).*(?:\n(?!test ).*)*", re.M)
SLOWEST_SHOWN, CAUSES_SHOWN, CAUSE_LINES = 8, 6, 20


@dataclass
class Results:
    passed: int = 0
    failed: list[str] = field(default_factory=list)
    #: The output that explains each failure. The summary repeats it, because CI systems cut long logs.
    causes: list[str] = field(default_factory=list)
    #: The notices of each test that did not run, or did not run whole.
    skipped: list[list[str]] = field(default_factory=list)

    def add_report(self, report: str) -> None:
        for case in ElementTree.fromstring(report).iter("testcase"):
            name = f"{case.get('classname')} {case.get('name')}"
            if case.find("failure") is not None or case.find("error") is not None:
                self.failed.append(name)
                self.causes.append(f"{name}\n{case.findtext('failure') or case.findtext('error') or ''}")
            elif case.find("skipped") is not None:
                self.skipped.append([f"{name} (ignored)"])
            elif notices := NOTICE.findall("\n".join(case.itertext())):
                self.skipped.append(notices)
            else:
                self.passed += 1

    def add_log(self, step: str, log: str, code: int) -> None:
        """Reads the output of `cargo test` or of a script. A step that reports no tests counts as one."""
        notices = NOTICE.findall(log)
        notices += [f"{step}: {test}" for test in re.findall(r"^test (.* \.\.\. ignored.*)", log, re.M)]
        self.skipped += [[notice] for notice in notices]
        totals = re.findall(r"^test result: \w+\. (\d+) passed; (\d+) failed", log, re.M)
        for passed, failed in totals:
            self.passed += int(passed)
            self.failed += [step] * int(failed)
        if not totals and not notices and code == 0:
            self.passed += 1
        if code != 0:
            self.causes += FAILURE.findall(log) or ["\n".join([step, *log.splitlines()[1 - CAUSE_LINES:]])]

    def add_step(self, step: str, files: Path, code: int) -> None:
        failed_before = len(self.failed)
        if files.with_suffix(".xml").exists():
            self.add_report(files.with_suffix(".xml").read_text())
        else:
            self.add_log(step, files.with_suffix(".log").read_text(errors="replace"), code)
        if code != 0 and len(self.failed) == failed_before:
            self.failed.append(f"{step} (exit code {code})")

    def fail_skips(self, allowed: list[str]) -> None:
        """Turns each skip into a failure, unless all its notices match one of the patterns."""
        for notices in list(self.skipped):
            for notice in notices:
                if not any(fnmatchcase(notice, pattern) for pattern in allowed):
                    self.failed.append(f"did not run, and is not in tests/{ALLOWED.name}: {notice}")
                    self.skipped.remove(notices)
                    break


def print_counted(label: str, lines: list[str]) -> None:
    for line, count in Counter(lines).items():
        print(f"{label}: {line}" + (f" [{count} tests]" if count > 1 else ""))


def main() -> int:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    folder, results, times = Path(sys.argv[1]), Results(), []
    for line in (folder / "steps").read_text().splitlines():
        number, code, seconds, step = line.split(" ", 3)
        results.add_step(step, folder / number, int(code))
        times.append((int(seconds), step))
    if os.environ.get("THALWEG_NO_SKIPS") == "1":
        results.fail_skips([line for line in ALLOWED.read_text().splitlines() if line and line[0] != "#"])
    for took, step in sorted(times, reverse=True)[:SLOWEST_SHOWN]:
        print(f"{took:5} s  {step}")
    print_counted("SKIPPED", ["; ".join(notices) for notices in results.skipped])
    for cause in results.causes[:CAUSES_SHOWN]:
        print("\n  | ".join(line[:300] for line in cause.splitlines()[:CAUSE_LINES]))
    print_counted("FAILED", results.failed)
    print(f"{results.passed} passed, {len(results.failed)} failed, {len(results.skipped)} skipped")
    return 1 if results.failed else 0


if __name__ == "__main__":
    sys.exit(main())
