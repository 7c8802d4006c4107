"""Transactions under faults, on a cluster, a single broker and a stateless one, in every storage mode.

    target/clients/venv/bin/python3 tests/clients/transactions.py --thalweg BINARY [--short] [--kills N]

This file runs the tests. They are in txn_bank.py, txn_storage.py, txn_protocol.py and txn_admin.py.
"""

import argparse
import os
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import txn_admin
import txn_protocol
import txn_storage
from bucket import KEYS, Bucket, program
from cluster_operations import run_suite
from txn_bank import transfers_are_booked_once_through_kills_and_pauses as bank
from txn_rig import Deployment

PROTOCOL = [
    txn_protocol.a_write_outside_a_transaction_is_refused,
    txn_protocol.a_late_write_does_not_join_the_next_transaction,
    txn_protocol.a_fenced_producer_stays_fenced_after_a_failover,
    txn_protocol.a_transaction_times_out_under_a_new_coordinator,
    txn_protocol.pending_offsets_survive_a_failover_of_the_group_coordinator,
    txn_admin.the_admin_client_lists_describes_and_aborts_transactions,
    txn_admin.an_operator_finds_and_aborts_a_transaction,
    txn_admin.acls_guard_transactional_ids,
]
STORAGE = [
    txn_storage.aborted_records_stay_hidden_when_they_come_from_the_store,
    txn_storage.deleting_the_start_of_a_transaction_keeps_its_outcome,
]
COMPACTION = txn_storage.compaction_keeps_committed_values_behind_aborted_and_open_ones
#: The tests of a suite share a deployment. --short runs only these suites.
SHORT = [
    ("cluster", [bank]),
    ("single", [*PROTOCOL, *STORAGE, COMPACTION]),
]
LONG = [
    ("single", [bank]),
    ("stateless", [bank]),
    ("cluster", [*PROTOCOL, *STORAGE, COMPACTION]),
    ("stateless", [*PROTOCOL, *STORAGE]),
    ("single", [txn_storage.aborted_records_stay_hidden_after_a_lost_disk]),
    ("single", [txn_admin.an_operator_aborts_a_transaction_that_hangs_after_a_lost_disk]),
]


def named(kind, test, kills):
    """The test with the deployment in its name."""
    run = partial(test, kills=kills) if test is bank else partial(test)
    run.__name__ = f"{kind}.{test.__name__}"
    return run


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--thalweg", required=True, type=os.path.abspath, help="the binary")
    arguments.add_argument("--stores", type=Path, default=Path(__file__).parents[2] / "target/stores",
                           help="where MinIO is")
    arguments.add_argument("--only", default="", metavar="TEXT", help="run the tests with this in their name")
    arguments.add_argument("--kills", type=int, default=20, metavar="N",
                           help="in each run of the bank, rounded up to a multiple of 20")
    arguments.add_argument("--together", type=int, default=2, metavar="N", help="suites at a time")
    arguments.add_argument("--short", action="store_true", help="run each test on one deployment only")
    asked = arguments.parse_args()
    suites = [(partial(Deployment.deploy, kind=kind),
               [named(kind, it, asked.kills) for it in tests if asked.only in f"{kind}.{it.__name__}"])
              for kind, tests in (SHORT if asked.short else SHORT + LONG)]
    if not (count := sum(len(tests) for _, tests in suites)):
        arguments.error(f"no test has {asked.only!r} in its name")
    if not program(stores := asked.stores.resolve()).is_file():
        print(f"!! NOT RUN: transactions (tests/stores/install {stores} installs MinIO)")
        return
    folder = Path(tempfile.mkdtemp(prefix="thalweg-transactions-"))
    os.chdir(folder)
    os.environ.update(KEYS)
    with Bucket(stores, folder) as bucket, ThreadPoolExecutor(asked.together) as threads:
        make = partial(Deployment, bucket)
        failed = sum(threads.map(lambda suite: run_suite(asked.thalweg, False, *suite, make), suites))
    print(f"test result: {'FAILED' if failed else 'ok'}. {count - failed} passed; {failed} failed; 0 ignored")
    if failed:
        sys.exit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
