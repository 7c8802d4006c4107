"""Runs the tests, after installing what they need. docs/contributing.md describes the suites.

  ./tests/run         every case, the randomized ones at small counts
  ./tests/run AREA    the same for one area, building only what that needs
  ./tests/run quick   the fast Rust tests; installs nothing
  ./tests/run full    large counts, fresh seeds, every combination, a QEMU guest and the packages

The last line is `N passed, N failed, N skipped`. The output of each step stays in target/test-results.

  THALWEG_NO_SKIPS=1     a test that does not run fails, unless tests/allowed-skips lists it (CI sets this)
  THALWEG_CHANGE_HOST=1  also run the test that changes, and then restores, a kernel setting of this host
  THALWEG_FIRST_SEED     repeats the seeds of an earlier full run
  THALWEG_SCOREBOARD     the file that receives what the reliability suites counted
"""

import argparse
import importlib.util
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import counts
import results
from areas import AREAS, WHOLE
from counts import TIERS
from schedule import Schedule, Step
from steps import TARGET, Steps

#: Most steps wait for timers and disks, so this is more than the two cores of the smallest machine.
AT_ONCE = 3
#: A step that takes this many hours is stuck.
HOURS_MAX = {"quick": 2, "default": 2, "full": 24}
RESULTS = TARGET / "test-results"
#: Needs that the run prepares itself, with the tools that this takes.
PREPARED = {"thalweg": [], "arrow": ["venv"], "stores": ["npm", "venv"], "clients": ["npm", "venv", "kcat"]}


def set_environment(tier: str) -> None:
    seed = int(os.environ.get("THALWEG_FIRST_SEED") or random.getrandbits(30))
    if tier == "full":
        print(f"THALWEG_FIRST_SEED={seed} repeats the seeds of this run")
    for name, value in counts.variables(tier, seed).items():
        os.environ[name] = os.environ.get(name) or value
    scoreboard = Path(os.environ.get("THALWEG_SCOREBOARD") or RESULTS / "scoreboard").resolve()
    scoreboard.touch()
    os.environ.update(THALWEG_SCOREBOARD=str(scoreboard), THALWEG_STORES=str(TARGET / "stores"))


def install_tools(needs: set[str], tier: str, may_sudo: bool) -> None:
    if tier != "quick":
        tools = {"nextest", "protoc"}.union(*(PREPARED.get(need, [need]) for need in needs))
        tools |= {"javac", "openssl-headers"} if tier == "full" else set()
        # A test that lacks its tool reports that.
        subprocess.run(["tests/tools", *["--install"] * may_sudo, *sorted(tools)], check=False)
    if subprocess.run(["cargo", "nextest", "show-config", "version"], capture_output=True).returncode:
        sys.exit("cargo-nextest is missing or too old: `tests/tools nextest` installs it")


def run(what: str | None, may_sudo: bool, scratch: Path) -> None:
    tier = what if what in TIERS else "default"
    area = AREAS.get(what or "", WHOLE)
    schedule, steps = Schedule(RESULTS, HOURS_MAX[tier] * 3600), Steps(tier, area, scratch)
    set_environment(tier)

    def in_area(step: Step) -> bool:
        return area is WHOLE or what in step.areas

    def in_tier(step: Step) -> bool:
        return TIERS.index(step.tier) <= TIERS.index(tier)

    planned = filter(in_tier, filter(in_area, [*steps.side_by_side(), *steps.last()]))
    needs = {need for step in planned for need in step.needs}
    needs |= set() if tier == "quick" else set(area.uses.split())
    install_tools(needs, tier, may_sudo)
    missing = {need for need in needs if not all(map(is_installed, PREPARED.get(need, [need])))}

    build = steps.build(with_binary="thalweg" in needs)
    installs = {need: step for need, step in steps.installs().items() if need in needs - missing}
    failed = schedule.run([build, *installs.values()], AT_ONCE)
    if build in failed:
        return
    missing |= {need for need, step in installs.items() if step in failed}
    for phase, at_once in (steps.side_by_side(), AT_ONCE), (steps.last(), 1):
        ready = []
        for step in filter(in_area, phase):
            if not in_tier(step):
                schedule.note(step, f"test {step.name} ... left out")
            elif lacking := missing.intersection(step.needs):
                schedule.note(step, f"!! NOT RUN: {step.name} (missing: {', '.join(sorted(lacking))})")
            else:
                ready.append(step)
        schedule.run(ready, at_once)


def is_installed(tool: str) -> bool:
    return bool(importlib.util.find_spec("ensurepip") if tool == "venv" else shutil.which(tool))


def main() -> int:
    parser = argparse.ArgumentParser(
        "./tests/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    choices = ["quick", "full", *AREAS]
    parser.add_argument("what", nargs="?", choices=choices, metavar="quick|full|AREA", help=", ".join(AREAS))
    parser.add_argument("--install", action="store_true", help="call sudo for system packages without asking")
    arguments, started = parser.parse_args(), time.monotonic()
    for stop in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(stop, lambda number, _: sys.exit(128 + number))
    with tempfile.TemporaryDirectory(prefix="thalweg-") as scratch:
        run(arguments.what, arguments.install, Path(scratch))
    print(f"\n== summary, after {time.monotonic() - started:.0f} s")
    return results.summarize(RESULTS)


if __name__ == "__main__":
    sys.exit(main())
