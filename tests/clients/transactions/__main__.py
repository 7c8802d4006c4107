"""Transactions under faults, on a cluster, a single broker and a stateless one, in every storage mode."""

from functools import partial

from bucket import minio
from harness.runner import Suite, options, run_suites, shares, workspace
from transactions import admin, fencing, mode_changes, storage
from transactions.bank import transfers_are_booked_once_through_kills_and_pauses as bank
from transactions.deployment import Deployment

PROTOCOL = [
    fencing.a_write_outside_a_transaction_is_refused,
    fencing.a_late_write_does_not_join_the_next_transaction,
    fencing.librdkafka_repeats_a_transaction_that_reuses_sequence_numbers,
    fencing.a_fenced_producer_stays_fenced_after_a_failover,
    fencing.pending_offsets_survive_a_failover_of_the_group_coordinator,
    admin.the_admin_client_lists_describes_and_aborts_transactions,
    admin.an_operator_finds_and_aborts_a_transaction,
    admin.acls_guard_transactional_ids,
]
STORAGE = [
    storage.aborted_records_stay_hidden_when_they_come_from_the_store,
    storage.deleting_the_start_of_a_transaction_keeps_its_outcome,
]
COMPACTION = storage.compaction_keeps_committed_values_behind_aborted_and_open_ones
TIMEOUT = fencing.a_transaction_times_out_under_a_new_coordinator
RESTORED = admin.an_operator_aborts_a_transaction_that_hangs_after_a_restored_backup
KINDS = ["cluster", "single", "stateless"]
#: A bank mostly waits for timeouts, so several share a large number of kills.
BANK_KILLS_MAX = 125


def set_up(tests, kind, kills, rig):
    if tests is not STORAGE:
        rig.prefer_directory()
    rig.deploy(kind, kills)


def suites(kind, kills):
    """Only the bank runs on every kind of deployment. The simulation of whole brokers covers the others."""
    for each in KINDS:
        for number, share in enumerate(shares(kills, BANK_KILLS_MAX), 1):
            variant = each if share == kills else f"{each} {number}"
            yield Suite([bank], partial(set_up, [bank], each, share), variant, full=each != "cluster")
    # A stateless broker has only diskless topics.
    groups = [STORAGE, PROTOCOL, [TIMEOUT]] if kind == "stateless" else [
        [mode_changes.modes_change_under_transactions_and_kills], STORAGE, PROTOCOL, [TIMEOUT, COMPACTION]]
    for tests in groups:
        yield Suite(tests, partial(set_up, tests, kind, kills), kind)
    yield Suite([RESTORED], partial(set_up, [RESTORED], "single", kills), "single")


if __name__ == "__main__":
    arguments = options(__doc__)
    arguments.add_argument("--kills", type=int, metavar="N",
                           help="at least so many in the banks of each kind: 12, or 50 with --full")
    arguments.add_argument("--no-banks", action="store_true", help="run only the other tests")
    arguments.add_argument("--on", choices=KINDS, help="for the other tests: single, or cluster with --full")
    asked = arguments.parse_args()
    kind, kills = ("cluster", 50) if asked.full else ("single", 12)
    wanted = [suite for suite in suites(asked.on or kind, asked.kills or kills)
              if not (asked.no_banks and bank in suite.tests)]
    with workspace() as folder, minio(asked.stores, folder, "transactions on S3") as bucket:
        run_suites(asked, folder, wanted, partial(Deployment.with_store, bucket))
