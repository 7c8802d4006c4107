"""Runs the tests. docs/internals/testing.md describes the tiers and the suites.

  ./tests/run            the quick tier, also called `quick`: needs only Rust and a C compiler
  ./tests/run AREA       all tests of one area at small counts, building only what that needs
  ./tests/run ci         the quick tier, the lints, most other Rust tests, compatibility and librdkafka
  ./tests/run full       every suite, with large counts and fresh seeds
  ./tests/run full PART  one part of that

All but the quick tier install what they need, and end with the line `N passed, N failed, N skipped`. The
output of each step stays in target/test-results, or in target/full-results/PART.

  THALWEG_NO_SKIPS=1     a skipped test fails, unless tests/runner/allowed-skips lists it (CI sets this)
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
from collections.abc import Iterable, Iterator
from pathlib import Path

import ci
import counts
import results
from areas import AREAS
from parts import BINARY_PARTS, FULL_RESULTS, PARTS, PASSED, RUST_PARTS, TARGET, due_parts
from schedule import Schedule, Step
from steps import Steps

#: Most steps wait for timers and disks, so this is more than the two cores of the smallest machine.
AT_ONCE = 3
#: A step that takes this many hours is stuck.
HOURS_MAX = {"area": 2, "ci": 2, "full": 6}
RESULTS = TARGET / "test-results"
#: Needs that the run prepares itself, with the tools that this takes.
PREPARED = {
    "thalweg": [], "arrow": ["venv"], "polars": ["venv"], "minio": [], "stores": ["venv"],
    "clients": ["venv"],
}
#: Without one of these tools, only the clients that use it are skipped. Debian has no recent enough Node.
OPTIONAL = {"clients": ["kcat", "xz"]}


def set_environment(tier: str) -> None:
    if tier == "ci":
        os.environ.update(ci.ENVIRONMENT)
        os.environ.setdefault("THALWEG_BROKER_SEED", ci.broker_seed())
    if tier == "full":
        seed = int(os.environ.get("THALWEG_FIRST_SEED") or random.getrandbits(30))
        print(f"THALWEG_FIRST_SEED={seed} repeats the seeds of this run")
        for name, value in counts.variables(seed).items():
            os.environ[name] = os.environ.get(name) or value
    os.environ["THALWEG_STORES"] = str(TARGET / "stores")


def install_tools(needs: set[str], tier: str, part: str | None, may_sudo: bool) -> None:
    uses_nextest = part not in BINARY_PARTS
    tools = {tool for need in needs for tool in PREPARED.get(need, [need])}
    tools |= {"nextest"} if uses_nextest else set()
    if tier != "ci":
        tools |= {tool for need in needs for tool in OPTIONAL.get(need, [])}
        tools |= {"protoc"} if uses_nextest else set()
    tools |= {"clients": {"javac", "openssl-headers"}, "lint": {"openssl-headers"}}.get(part or "", set())
    # A test that lacks its tool reports that.
    subprocess.run(["tests/install/tools", *["--install"] * may_sudo, *sorted(tools)], check=False)
    version = ["cargo", "nextest", "show-config", "version"]
    if uses_nextest and subprocess.run(version, capture_output=True).returncode:
        sys.exit("cargo-nextest is missing or too old: `tests/install/tools nextest` installs it")


def run_steps(steps: Steps, folder: Path, may_sudo: bool) -> None:
    schedule, counted = Schedule(folder, HOURS_MAX[steps.tier] * 3600), folder / "scoreboard"
    counted.touch()
    os.environ["THALWEG_SCOREBOARD"] = str(counted)
    if not steps.is_prebuilt and not shutil.which("cargo"):
        sys.exit("cargo is missing: install Rust, see rust-toolchain.toml")
    needs = {need for step in steps.selected() for need in step.needs}
    if steps.part in (None, *RUST_PARTS):
        needs |= set((ci.USES if steps.tier == "ci" else steps.area.uses).split())
    install_tools(needs, steps.tier, steps.part, may_sudo)
    missing = {need for need in needs if not all(map(is_installed, PREPARED.get(need, [need])))}

    def ready(phase: Iterable[Step]) -> Iterator[Step]:
        for step in phase:
            if not steps.includes(step):
                if steps.tier == "ci":
                    schedule.note(step, f"test {step.name} ... left out")
            elif lacking := missing.intersection(step.needs):
                schedule.note(step, f"!! NOT RUN: {step.name} (missing: {', '.join(sorted(lacking))})")
            else:
                yield step

    builds = steps.builds(with_binary="thalweg" in needs)
    installs = {need: step for need, step in steps.installs().items() if need in needs - missing}
    failed = schedule.run([*builds, *installs.values(), *ready(steps.beside_the_build())], AT_ONCE)
    if any(build in failed for build in builds):
        return
    missing |= {need for need, step in installs.items() if step in failed}
    schedule.run(list(ready(steps.side_by_side())), AT_ONCE)
    schedule.run(list(ready(steps.last())))
    if steps.part:
        check = ["python3", "-B", "tests/scoreboard.py", f"--check={counted}", f"--part={steps.part}"]
        schedule.run([Step("check the counts", check)])


def run(asked: argparse.Namespace, part: str | None) -> int:
    """Runs CI's tier, an area or a part, and returns the exit code."""
    folder, started = FULL_RESULTS / part if part else RESULTS, time.monotonic()
    with tempfile.TemporaryDirectory(prefix="thalweg-") as scratch:
        steps = Steps(asked.what, Path(scratch), part, asked.thalweg, asked.previous)
        run_steps(steps, folder, asked.install)
    print(f"\n== summary{f' of {part}' if part else ''}, after {time.monotonic() - started:.0f} s")
    code = results.summarize(folder, is_part=bool(part))
    if part and code == 0:
        (folder / PASSED).touch()
    return code


def run_parts(asked: argparse.Namespace) -> int:
    shutil.rmtree(FULL_RESULTS, ignore_errors=True)
    lines, codes, due = [], [], due_parts()
    for part in due:
        print(f"\n== {part}", flush=True)
        started = time.monotonic()
        codes.append(run(asked, part))
        lines.append(f"{'FAILED' if codes[-1] else 'ok':6}{time.monotonic() - started:6.0f} s  {part}")
    lines += [f"{'not due':16}{part}: no manifest has changed" for part in PARTS if part not in due]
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
    parser.add_argument("what", choices=["ci", "full", *AREAS], metavar="ci|full|AREA", help=", ".join(AREAS))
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
    set_environment(asked.what)
    return run_parts(asked) if asked.what == "full" and not asked.part else run(asked, asked.part)


if __name__ == "__main__":
    sys.exit(main())
