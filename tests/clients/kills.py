#!/usr/bin/env python3
"""Kills brokers at random moments while idempotent producers and a consumer group of each go on.

    target/clients/venv/bin/python3 tests/clients/kills.py --thalweg target/release/thalweg --kills 200

In the end every record has to be there once, in its producer's order, at the offset that was acknowledged,
and the group has to have read all of them, going on where it had committed. Needs confluent-kafka, which
`tests/clients/install` puts below --home.
"""

import random
import signal
import time
from functools import partial

from load import PARTITIONS, Group, Producers, read_all
from rig import Cluster, until
from harness.runner import Suite, count, options, report, run_suites, workspace

TOPIC, METHOD = "kills", "single broker"
#: Brokers at a time, which share the kills: most of a start is waiting for the disk.
TOGETHER = 6
TOGETHER_BY_DEFAULT = 1
#: A broker is killed when it has acknowledged so many records at most.
LIFE_RECORDS = 600
#: Small files, so that many are sealed and used again.
SETTINGS = ["engine.wal.file_bytes=8MiB", "engine.cache.bytes=50331648", "engine.threads.pin=false",
            "admin.enabled=false", "cluster.enabled=false"]
#: One start in so many is killed before it is done, and one end in so many is a clean one.
OPENING, CLEAN = 5, 12


def disturb(broker, producers, kills, choose):
    """Kills it so often, and starts it at once. Counts what else it did."""
    counted = {"kills while opening": 0, "clean ends": 0}
    for kill in range(kills):
        producers.wait_for(choose.randrange(LIFE_RECORDS))
        time.sleep(choose.uniform(0, 0.02))  # not only when an answer has just come
        if kill % OPENING == 1:
            broker.stop(1)
            broker.start(1)
            time.sleep(choose.uniform(0, 0.1))
            counted["kills while opening"] += 1
        broker.stop(1)
        broker.single()
        if kill % CLEAN == 2:
            producers.wait_for(choose.randrange(LIFE_RECORDS))
            broker.restart_all(signal.SIGTERM)
            counted["clean ends"] += 1
    return counted


def compare(producers, found):
    """What is wrong with the records found, by kind."""
    wrong = {"lost": 0, "twice": 0, "out of order": 0, "not where it was acknowledged": 0}
    for partition, values in enumerate(found):
        seen = {}
        for offset, (producer, number) in enumerate(values):
            before = seen.setdefault(producer, [])
            if before and number != before[-1] + 1:
                wrong["twice" if number in set(before) else "out of order"] += 1
            before.append(number)
        for producer, acknowledged in enumerate(producers.acknowledged):
            there = set(seen.get(producer, []))
            for number, offset in acknowledged[partition].items():
                if number not in there:
                    wrong["lost"] += 1
                elif offset >= 0 and (offset >= len(values) or values[offset] != (producer, number)):
                    wrong["not where it was acknowledged"] += 1
    return wrong


def run(broker, kills, choose):
    """One broker's life: what was counted, and what is wrong."""
    broker.ask("topic", "create", TOPIC, f"--partitions={PARTITIONS}")
    producers, group = Producers(broker.address(), TOPIC), Group(broker.address(), TOPIC)
    until("a first commit", lambda: group.commits)
    counted = disturb(broker, producers, kills, choose)
    errors = producers.end()
    found = read_all(broker.address(), TOPIC)
    group.end([len(values) for values in found])
    acknowledged = sum(len(numbers) for of_one in producers.acknowledged for numbers in of_one)
    counted = {"kills": kills + counted["kills while opening"], **counted, "records acknowledged": acknowledged,
               "commits": group.commits, "records read again": group.again}
    wrong = {f"records {what}": count for what, count in compare(producers, found).items()}
    return counted, {**wrong, "records not delivered": errors, "records that the group left out": group.skipped,
                     "starts of the group before its commit": group.behind}


def set_up(kills, seed, broker):
    broker.common, broker.kills, broker.choose = SETTINGS, kills, random.Random(seed)
    broker.single()


def records_and_commits_survive_kills(broker):
    counted, wrong = run(broker, broker.kills, broker.choose)
    assert not any(wrong.values()), wrong
    count(METHOD, **counted)
    broker.stop(1, signal.SIGTERM)


def main():
    arguments = options(__doc__)
    arguments.add_argument("--kills", type=int, help="how often they are killed: 6, or 200 with --full")
    arguments.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the moments")
    asked = arguments.parse_args()
    kills, brokers = (200, TOGETHER) if asked.full else (6, TOGETHER_BY_DEFAULT)
    report(f"seed {asked.seed}")
    suites = [Suite([records_and_commits_survive_kills],
                    partial(set_up, len(range(index, asked.kills or kills, brokers)), f"{asked.seed} {index}"),
                    f"broker {index + 1}", full=index >= TOGETHER_BY_DEFAULT) for index in range(TOGETHER)]
    with workspace() as folder:
        run_suites(asked, folder, suites, Cluster, TOGETHER)


if __name__ == "__main__":
    main()
