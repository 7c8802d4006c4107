"""Hybrid and diskless topics on MinIO, with real processes and real clients.

    target/clients/venv/bin/python3 tests/clients/modes.py --thalweg BINARY [--short] [--only TEXT]

The tests assert safety. The times that they print depend on the build and the machine, and are not checked.
This file runs them; they are in modes_single.py, modes_stateless.py, modes_faults.py and modes_cluster.py.
"""

import argparse
import os
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import modes_cluster
import modes_faults
import modes_single
import modes_stateless
from bucket import KEYS, Bucket, program
from cluster_operations import run_suite
from modes_rig import Rig

#: What sets a suite up, and its tests. The slowest suites come first.
SUITES = [
    *modes_cluster.SUITES,
    *((None, [test]) for test in [*modes_faults.TESTS, *modes_stateless.TESTS, *modes_single.TESTS]),
]
#: What --short leaves out: the slowest tests, and those that repeat another in a second setting.
LONG = {
    modes_cluster.leaders_move_under_load,
    modes_cluster.deleted_records_and_topics_stay_deleted_under_a_new_leader,
    modes_faults.store_faults_lose_and_duplicate_nothing_on_a_stateless_broker,
    modes_stateless.a_stateless_broker_recovers_the_most_unmerged_bytes,
    modes_stateless.an_idle_stateless_broker_exits_when_it_has_a_successor,
    modes_stateless.deleted_records_and_topics_stay_deleted_on_another_stateless_broker,
}


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--thalweg", required=True, type=os.path.abspath, help="the binary")
    arguments.add_argument("--stores", type=Path, default=Path(__file__).parents[2] / "target/stores",
                           help="where MinIO is")
    arguments.add_argument("--only", default="", metavar="TEXT", help="run the tests with this in their name")
    arguments.add_argument("--together", type=int, default=2, metavar="N", help="suites at a time")
    arguments.add_argument("--short", action="store_true", help="leave some slow tests out")
    asked = arguments.parse_args()
    suites = [(set_up, [it for it in tests if asked.only in it.__name__ and not (asked.short and it in LONG)])
              for set_up, tests in SUITES]
    if not (count := sum(len(tests) for _, tests in suites)):
        arguments.error(f"no test has {asked.only!r} in its name")
    if not program(stores := asked.stores.resolve()).is_file():
        print(f"!! NOT RUN: storage modes (tests/stores/install {stores} installs MinIO)")
        return
    folder = Path(tempfile.mkdtemp(prefix="thalweg-modes-"))
    os.chdir(folder)
    os.environ.update(KEYS)
    with Bucket(stores, folder) as bucket, ThreadPoolExecutor(asked.together) as threads:
        make = partial(Rig, bucket)
        failed = sum(threads.map(lambda suite: run_suite(asked.thalweg, False, *suite, make), suites))
    print(f"test result: {'FAILED' if failed else 'ok'}. {count - failed} passed; {failed} failed; 0 ignored")
    if failed:
        sys.exit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
