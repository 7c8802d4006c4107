"""The bank's topics change their storage modes while its tellers work and brokers are killed."""

import contextlib
import itertools
import random
import time

from harness.runner import report
from rig import MODES, until
from transactions.bank import TRANSFERS, Bank

SECONDS_PER_CHANGE = 10


def modes_change_under_transactions_and_kills(rig):
    """`rig.kills` says how often: once for every six, and for at most ten minutes."""
    changes, kills = min(60, rig.kills // 6), 0
    with contextlib.closing(Bank(rig)) as bank:
        topics = [TRANSFERS, *bank.ledgers]
        bank.advance()
        for _ in itertools.repeat(None, changes):
            next_change = time.monotonic() + SECONDS_PER_CHANGE
            with bank.advancing():
                for topic in topics:
                    mode = random.choice([it for it in MODES if it != rig.mode(topic)])
                    rig.eventually("topic", "alter", topic, "--set", f"storage.mode={mode}")
                time.sleep(random.uniform(0, 1.5))
                rig.stop(node := random.choice(list(rig.running)))
                rig.bring_back(node)
                kills += 1
            time.sleep(max(0, next_change - time.monotonic()))
        for topic in topics:
            until(f"{topic} to be in its mode",
                  lambda topic=topic: "partitions_to_move" not in rig.eventually("topic", "describe", topic))
        # The check needs an aborted transaction.
        with bank.advancing(bank.desks[1:]):
            bank.desks[0].signal_in_transaction(9)
        bank.check()
    report(f"{rig.kind}: {changes} changes of each of {len(topics)} topics, {kills} kills")
