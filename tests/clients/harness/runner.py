"""What every script of tests shares: its options, its folder, running its suites, and its output.

A run of a test prints `test CASE [VARIANT] ... VERDICT`, which tests/run counts. The verdict is `ok`,
`FAILED`, `ignored, REASON` if a feature or a tool is missing, or `left out` if only --full runs it.
"""

import argparse
import contextlib
import json
import os
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

TARGET = Path(__file__).resolve().parents[3] / "target"
FAILED = []
#: What this host lacks of the things that only some tests need. `bucket.minio` adds MinIO.
MISSING = {tool for tool in ("kcat", "xz") if not shutil.which(tool)}


@dataclass
class Suite:
    """Tests that share a deployment, in order. The test after a failure gets a new one."""

    tests: list
    set_up: Callable | None = None
    variant: str = ""
    #: Whether only --full runs it.
    full: bool = False


def needs(*tools):
    """Marks a test that is skipped if one of these is in MISSING."""
    def mark(test):
        test.needs = tools
        return test
    return mark


def options(description, only="run the tests with this in their name or variant"):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--thalweg", required=True, type=os.path.abspath, help="the binary")
    parser.add_argument("--home", type=Path, default=TARGET / "clients", help="where the clients are")
    parser.add_argument("--stores", type=Path, default=TARGET / "stores", help="where MinIO is")
    parser.add_argument("--full", action="store_true", help="with all repetitions and cross products")
    parser.add_argument("--only", default="", metavar="TEXT", help=only)
    return parser


def report(text):
    """One write, so that the lines of several threads do not mix."""
    print(f"{text}\n", end="", flush=True)


def record(case, variant, verdict):
    if verdict.startswith("FAILED"):
        FAILED.append(case)
    report(f"test {case}{f' [{variant}]' if variant else ''} ... {verdict}")


def count(method, **counted):
    """Records figures for tests/scoreboard.py."""
    report(line := json.dumps({"method": method, "counted": counted}))
    if path := os.environ.get("THALWEG_SCOREBOARD"):
        with open(path, "a") as file:
            file.write(line + "\n")


def shares(total, share_max):
    """Divides a number of faults evenly among the fewest deployments."""
    deployments = -(-total // share_max)
    return [len(range(index, total, deployments)) for index in range(deployments)]


def failure(folder):
    """The verdict for the exception being handled. The cause comes first, because summaries cut the rest."""
    return f"FAILED\n{sys.exc_info()[1]!r:.1000}\nthe logs are in {folder}\n{traceback.format_exc().rstrip()}"


@contextlib.contextmanager
def workspace():
    """A new folder. If a test fails, the folder stays and the process exits with 1."""
    folder = Path(tempfile.mkdtemp(prefix=f"thalweg-{Path(sys.argv[0]).stem}-"))
    yield folder
    if FAILED:
        # Python would wait at exit for clients that a failed test has left without a broker.
        os._exit(1)
    shutil.rmtree(folder)


def run_suites(asked, folder, suites, make, together=4):
    """`make` builds a deployment from the binary and a folder. List the slowest suites first."""
    def selected(suite):
        return [test for test in suite.tests if asked.only in f"{test.__name__} [{suite.variant}]"]

    def run(suite):
        left = selected(suite)
        while left and suite.full and not asked.full:
            record(left.pop(0).__name__, suite.variant, "left out")
        for test in list(left):
            if missing := MISSING.intersection(getattr(test, "needs", ())):
                left.remove(test)
                record(test.__name__, suite.variant, f"ignored, it needs {' and '.join(sorted(missing))}")
        while left:
            own = tempfile.mkdtemp(prefix=f"{left[0].__name__[:30]}-", dir=folder)
            with make(asked.thalweg, own) as deployment:
                deployment.is_full = asked.full
                try:
                    if suite.set_up:
                        suite.set_up(deployment)
                    while left:
                        began = time.monotonic()
                        left[0](deployment)
                        deployment.check_alive()
                        record(left.pop(0).__name__, suite.variant, f"ok ({time.monotonic() - began:.0f} s)")
                except Exception:
                    record(left.pop(0).__name__, suite.variant, failure(own))
    if not any(map(selected, suites)):
        sys.exit(f"no test has {asked.only!r} in its name")
    with ThreadPoolExecutor(together) as threads:
        list(threads.map(run, suites))
