"""Runs the tests, after installing what they need. docs/contributing.md describes the suites.

  ./tests/run            every case, the randomized ones at small counts
  ./tests/run AREA       the same for one area, building only what that needs
  ./tests/run quick      the fast Rust tests; installs nothing
  ./tests/run full       large counts, fresh seeds, every combination, a QEMU guest and the packages
  ./tests/run full PART  one part of that

The last line is `N passed, N failed, N skipped`. The output of each step stays in target/test-results, or in
target/full-results/PART.

  THALWEG_NO_SKIPS=1     a test that does not run fails, unless tests/allowed-skips lists it (CI sets this)
  THALWEG_CHANGE_HOST=1  also run the test that changes, and then restores, a kernel setting of this host
  THALWEG_FIRST_SEED     repeats the seeds of an earlier full run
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
from parts import BINARY_PARTS, FULL_RESULTS, PARTS, PASSED, RUST_PARTS, TARGET
from schedule import Schedule, Step
from steps import Steps

#: Most steps wait for timers and disks, so this is more than the two cores of the smallest machine.
AT_ONCE = 3
#: A step that takes this many hours is stuck.
HOURS_MAX = {"quick": 2, "default": 2, "full": 6}
RESULTS = TARGET / "test-results"
#: Needs that the run prepares itself, with the tools that this takes.
PREPARED = {"thalweg": [], "arrow": ["venv"], "stores": ["venv"], "clients": ["venv"]}
#: Without one of these tools, only the clients and stores that use it are skipped.
OPTIONAL = {"stores": ["npm"], "clients": ["npm", "kcat", "xz"]}


def set_environment(tier: str) -> None:
    seed = int(os.environ.get("THALWEG_FIRST_SEED") or random.getrandbits(30))
    if tier == "full":
        print(f"THALWEG_FIRST_SEED={seed} repeats the seeds of this run")
    for name, value in counts.variables(tier, seed).items():
        os.environ[name] = os.environ.get(name) or value
    os.environ["THALWEG_STORES"] = str(TARGET / "stores")


def install_tools(needs: set[str], steps: Steps, may_sudo: bool) -> None:
    uses_nextest = steps.part not in BINARY_PARTS
    if not steps.is_prebuilt and not shutil.which("cargo"):
        sys.exit("cargo is missing: install Rust, see rust-toolchain.toml")
    if steps.tier != "quick":
        tools = {tool for need in needs for tool in PREPARED.get(need, [need]) + OPTIONAL.get(need, [])}
        tools |= {"nextest", "protoc"} if uses_nextest else set()
        tools |= {"javac", "openssl-headers"} if steps.part == "clients" else set()
        # A test that lacks its tool reports that.
        subprocess.run(["tests/tools", *["--install"] * may_sudo, *sorted(tools)], check=False)
    version = ["cargo", "nextest", "show-config", "version"]
    if uses_nextest and subprocess.run(version, capture_output=True).returncode:
        sys.exit("cargo-nextest is missing or too old: `tests/tools nextest` installs it")


def run_steps(steps: Steps, what: str | None, folder: Path, may_sudo: bool) -> None:
    tier, area, part = steps.tier, steps.area, steps.part
    schedule, counted = Schedule(folder, HOURS_MAX[tier] * 3600), folder / "scoreboard"
    counted.touch()
    os.environ["THALWEG_SCOREBOARD"] = str(counted)

    def is_selected(step: Step) -> bool:
        return step.part == part if part else area is WHOLE or what in step.areas

    def in_tier(step: Step) -> bool:
        return TIERS.index(step.tier) <= TIERS.index(tier)

    planned = filter(in_tier, filter(is_selected, [*steps.side_by_side(), *steps.last()]))
    needs = {need for step in planned for need in step.needs}
    if tier == "default" or part in RUST_PARTS:
        needs |= set(area.uses.split())
    install_tools(needs, steps, may_sudo)
    missing = {need for need in needs if not all(map(is_installed, PREPARED.get(need, [need])))}

    builds = steps.builds(with_binary="thalweg" in needs)
    installs = {need: step for need, step in steps.installs().items() if need in needs - missing}
    failed = schedule.run([*builds, *installs.values()], AT_ONCE)
    if any(build in failed for build in builds):
        return
    missing |= {need for need, step in installs.items() if step in failed}
    for phase, at_once in (steps.side_by_side(), AT_ONCE), (steps.last(), 1):
        ready = []
        for step in filter(is_selected, phase):
            if not in_tier(step):
                schedule.note(step, f"test {step.name} ... left out")
            elif lacking := missing.intersection(step.needs):
                schedule.note(step, f"!! NOT RUN: {step.name} (missing: {', '.join(sorted(lacking))})")
            else:
                ready.append(step)
        schedule.run(ready, at_once)
    if area is WHOLE and tier != "quick":
        check = ["python3", "-B", "tests/scoreboard.py", f"--check={counted}"]
        schedule.run([Step("check the counts", [*check, f"--part={part}"] if part else check)])


def run(asked: argparse.Namespace, tier: str, part: str | None) -> int:
    """Runs a tier, an area or a part, and returns the exit code."""
    folder, started = FULL_RESULTS / part if part else RESULTS, time.monotonic()
    with tempfile.TemporaryDirectory(prefix="thalweg-") as scratch:
        steps = Steps(tier, AREAS.get(asked.what, WHOLE), Path(scratch), part, asked.thalweg, asked.previous)
        run_steps(steps, asked.what, folder, asked.install)
    print(f"\n== summary{f' of {part}' if part else ''}, after {time.monotonic() - started:.0f} s")
    code = results.summarize(folder, is_part=bool(part))
    if part and code == 0:
        (folder / PASSED).touch()
    return code


def run_parts(asked: argparse.Namespace) -> int:
    lines, codes = [], []
    for part in PARTS:
        print(f"\n== {part}", flush=True)
        started = time.monotonic()
        codes.append(run(asked, "full", part))
        lines.append(f"{'FAILED' if codes[-1] else 'ok':6}{time.monotonic() - started:6.0f} s  {part}")
    print("\n== parts", *lines, "\n== summary of all parts", sep="\n")
    return max(results.summarize(FULL_RESULTS), *codes)


def is_installed(tool: str) -> bool:
    return bool(importlib.util.find_spec("ensurepip") if tool == "venv" else shutil.which(tool))


def executable(path: str) -> Path:
    if not (os.path.isfile(path) and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{os.path.abspath(path)} is not an executable file")
    return Path(path).resolve()


def main() -> int:
    parser = argparse.ArgumentParser(
        "./tests/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    choices = ["quick", "full", *AREAS]
    parser.add_argument("what", nargs="?", choices=choices, metavar="quick|full|AREA", help=", ".join(AREAS))
    parser.add_argument("--install", action="store_true", help="call sudo for system packages without asking")
    parser.add_argument("part", nargs="?", choices=PARTS, metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--thalweg", type=executable, metavar="PATH",
                        help=f"test this binary instead of a release build, in: {', '.join(BINARY_PARTS)}")
    parser.add_argument("--previous", type=executable, metavar="PATH",
                        help="the previous release's binary, which the part `upgrade` otherwise builds")
    asked = parser.parse_intermixed_args()
    if asked.what != "full" and (asked.part or asked.thalweg or asked.previous):
        parser.error("PART, --thalweg and --previous are only for `full`")
    if asked.thalweg and asked.part not in (None, *BINARY_PARTS):
        parser.error(f"the part {asked.part} builds what it tests: leave out --thalweg")
    if asked.thalweg and asked.part == "upgrade" and not asked.previous:
        parser.error("with --thalweg nothing is built, so the part `upgrade` needs --previous too")
    for stop in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(stop, lambda number, _: sys.exit(128 + number))
    tier = asked.what if asked.what in TIERS else "default"
    set_environment(tier)
    return run_parts(asked) if tier == "full" and not asked.part else run(asked, tier, asked.part)


if __name__ == "__main__":
    sys.exit(main())
