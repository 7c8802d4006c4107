"""Counts the results of the steps, and prints the summary.

A folder's file `steps` has a line for each step: number, exit code, seconds and name. NUMBER.xml is its JUnit
report, if it is nextest. Otherwise NUMBER.log has a line `test CASE [VARIANT] ... VERDICT` for each run, or
none if the step is one case. The verdicts are `ok`, `FAILED`, `ignored, REASON` and `left out`. A step's name
may end with a variant too.

A case counts once, in however many variants it runs. A run that printed `!! NOT RUN: what (why)` has not
passed. With THALWEG_NO_SKIPS=1 it has failed, unless tests/runner/allowed-skips lists the notice.
"""

import os
import re
from collections import Counter, defaultdict
from enum import IntEnum
from fnmatch import fnmatchcase
from pathlib import Path
from xml.etree import ElementTree

ALLOWED = Path(__file__).with_name("allowed-skips")
NOTICE = re.compile(r"!! NOT RUN: (.*)")
RUN = re.compile(r"^test (.*?) \.\.\. (ok|FAILED|failed|ignored.*|skipped.*|left out)", re.M)
VARIANT = re.compile(r" \[[^\[]*\]$")
#: A script's report of a failed test, up to the next test's line.
FAILURE = re.compile(r"^test .* \.\.\. (?:FAILED|failed).*(?:\n(?!test ).*)*", re.M)
#: Steps that are no test, and count only if they fail.
PREPARATIONS = ("build", "install", "check the counts")
#: The step that runs the quick tier in CI.
QUICK_STEP = "./tests/run"
SLOWEST_SHOWN, CAUSES_SHOWN, CAUSE_LINES = 8, 6, 20


class Verdict(IntEnum):
    """A case has the highest verdict of its runs."""

    LEFT_OUT, SKIPPED, PASSED, FAILED = range(4)


class Results:
    def __init__(self, allowed_skips: list[str]) -> None:
        self.allowed_skips = allowed_skips
        #: The verdict of each run, by suite and case.
        self.cases: dict[tuple[str, str], dict[str, Verdict]] = defaultdict(dict)
        self.notices: list[str] = []
        self.failures: list[str] = []
        #: The output that explains each failure. The summary repeats it, because CI systems cut long logs.
        self.causes: list[str] = []

    def add(self, case: tuple[str, str], run: str, verdict: Verdict) -> None:
        self.cases[case][run] = max(verdict, self.cases[case].get(run, verdict))
        if verdict == Verdict.FAILED:
            self.failures.append(f"{case[0]}: {run}")

    def skip(self, case: tuple[str, str], run: str, notices: list[str]) -> None:
        self.notices += notices
        refused = [it for it in notices if not any(fnmatchcase(it, allow) for allow in self.allowed_skips)]
        self.causes += [f"did not run, and is not in tests/runner/{ALLOWED.name}: {it}" for it in refused]
        self.add(case, run, Verdict.FAILED if refused else Verdict.SKIPPED)

    def add_report(self, report: str, variant: str) -> None:
        filtered = []
        for test in ElementTree.fromstring(report).iter("testcase"):
            binary, name = test.get("classname", ""), test.get("name", "")
            # The integration suites run a case on each host or store, in a module for each.
            case = binary, re.sub("::.*::", "::", name) if binary.endswith("::suites") else name
            run, skipped = name + variant, test.find("skipped")
            if test.find("failure") is not None or test.find("error") is not None:
                self.add(case, run, Verdict.FAILED)
                self.causes.append(f"{binary} {run}\n{test.findtext('failure') or test.findtext('error')}")
            elif skipped is not None and "ignored" in skipped.get("message", "ignored"):
                self.skip(case, run, [f"{binary} {name} (ignored)"])
            elif skipped is not None:
                filtered.append((case, run))
            elif notices := NOTICE.findall("\n".join(test.itertext())):
                self.skip(case, run, notices)
            else:
                self.add(case, run, Verdict.PASSED)
        for case, run in filtered:
            # A variant is only for the cases that ran in it.
            if not variant or any(other.endswith(variant) for other in self.cases.get(case, ())):
                self.add(case, run, Verdict.LEFT_OUT)

    def add_log(self, step: str, log: str, code: int) -> None:
        suite, runs, notices = VARIANT.sub("", step), RUN.findall(log), NOTICE.findall(log)
        for run, said in runs:
            case = suite, VARIANT.sub("", run)
            if said.startswith(("ignored", "skipped")):
                self.skip(case, run, [f"{suite}: {run} ... {said}"])
            else:
                verdicts = {"ok": Verdict.PASSED, "left out": Verdict.LEFT_OUT}
                self.add(case, run, verdicts.get(said, Verdict.FAILED))
        for notice in notices:
            self.skip((suite, notice), notice, [notice])
        if code != 0:
            self.causes += FAILURE.findall(log) or ["\n".join([step, *log.splitlines()[1 - CAUSE_LINES:]])]
        elif not runs and not notices and not step.startswith(PREPARATIONS):
            self.add((suite, suite), step, Verdict.PASSED)

    def add_step(self, step: str, files: Path, code: int) -> None:
        failures_before = len(self.failures)
        if files.with_suffix(".xml").exists():
            self.add_report(files.with_suffix(".xml").read_text(), "".join(VARIANT.findall(step)))
        else:
            self.add_log(step, files.with_suffix(".log").read_text(errors="replace"), code)
        if code != 0 and len(self.failures) == failures_before:
            self.add((step, ""), f"exit code {code}", Verdict.FAILED)

    def merge_quick_tier(self) -> None:
        """nextest reports the tests of the quick tier as left out. Gives them the verdicts of that step."""
        cases = {run: case for case, runs in self.cases.items() for run in runs if case[0] == QUICK_STEP}
        merged = set()
        for runs in self.cases.values():
            for run in [run for run in runs if runs[run] == Verdict.LEFT_OUT and run in cases]:
                runs[run] = self.cases[cases[run]][run]
                merged.add(cases[run])
        for case in merged:
            del self.cases[case]

    def runs(self, verdict: Verdict) -> list[tuple[str, str]]:
        """The suite and the name of each run with this verdict."""
        cases = self.cases.items()
        return sorted((suite, run) for (suite, _), runs in cases for run in runs if runs[run] == verdict)


def print_counted(label: str, lines: list[str]) -> None:
    for line, count in Counter(lines).items():
        print(f"{label}: {line}" + (f" ({count} runs)" if count > 1 else ""))


def summarize(folder: Path, is_part: bool = False) -> int:
    """Prints the summary of all runs below the folder, and returns the exit code."""
    allowed = [line for line in ALLOWED.read_text().splitlines() if line and line[0] != "#"]
    results, times = Results(allowed if os.environ.get("THALWEG_NO_SKIPS") == "1" else ["*"]), []
    for steps in sorted(folder.rglob("steps")):
        for line in steps.read_text().splitlines():
            number, code, seconds, step = line.split(" ", 3)
            results.add_step(step, steps.with_name(number), int(code))
            times.append((int(seconds), step))
    results.merge_quick_tier()
    for took, step in sorted(times, reverse=True)[:SLOWEST_SHOWN]:
        print(f"{took:5} s  {step}")
    left_out, listing = results.runs(Verdict.LEFT_OUT), folder / "left-out"
    listing.write_text("".join(f"{suite}: {run}\n" for suite, run in left_out))
    if not is_part:  # the other parts run what it leaves out
        print_counted("LEFT OUT", [suite for suite, _ in left_out])
    print_counted("SKIPPED", results.notices)
    for cause in results.causes[:CAUSES_SHOWN]:
        print("\n  | ".join(line[:300] for line in cause.splitlines()[:CAUSE_LINES]))
    print_counted("FAILED", results.failures)
    cases = Counter(max(runs.values()) for runs in results.cases.values())
    print(f"The cases below passed in {len(results.runs(Verdict.PASSED))} runs. "
          f"Left out: {len(left_out)} runs, among them all runs of {cases[Verdict.LEFT_OUT]} cases; "
          f"see {os.path.relpath(listing)}")
    if not cases[Verdict.PASSED] and not results.failures:
        print("FAILED: no test has run")
    print(f"{cases[Verdict.PASSED]} passed, {cases[Verdict.FAILED]} failed, {cases[Verdict.SKIPPED]} skipped")
    return 0 if cases[Verdict.PASSED] and not results.failures else 1
