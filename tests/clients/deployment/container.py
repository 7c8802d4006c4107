"""Brokers with default settings and a container's limits: little memory, one core, no root and no io_uring.

It needs root, for the cgroups. They may be of either version.
"""

import json
import os
import re
import signal
import subprocess
import sys
from collections import Counter

from confluent_kafka import Consumer, Producer, TopicPartition
from harness.runner import Suite, options, run_suites, workspace
from rig import PATIENT, TIMEOUT_SECONDS, Cluster, memory_group, until

#: The user of the image in deploy/.
USER = 10001
PARTITIONS = 12


class Containers(Cluster):
    """Each node has a cgroup of its own."""

    def __init__(self, thalweg, folder):
        super().__init__(thalweg, folder)
        self.common = ["admin.enabled=false", PATIENT]
        self.folder.parent.chmod(0o755)
        os.chown(self.folder, USER, USER)

    def confine(self, node, mib):
        cores = sorted(os.sched_getaffinity(0))
        super().confine(node, mib, f"--core={cores[node % len(cores)]}", f"--user={USER}")


def single(mib, *flags, mode="local"):
    def set_up(containers):
        containers.mode = mode
        containers.confine(1, mib)
        store = [f"--set=store.url=file://{containers.folder}/bucket"] if mode != "local" else []
        containers.single(*store, *flags)
    return set_up


def cluster(mib):
    def set_up(containers):
        containers.mode = "local"
        containers.common.append("cluster.seeds=" + ",".join(containers.addresses[it][1] for it in (1, 2, 3)))
        for node in 1, 2, 3:
            containers.confine(node, mib)
            containers.start(node)
        containers.healthy()
    return set_up


def stopped_nodes(mib, *settings):
    def set_up(containers):
        containers.common += settings
        for node in 1, 2, 3:
            containers.confine(node, mib)
    return set_up


def create(containers, topic, *settings, partitions=PARTITIONS):
    modes = {"local": [], "tiered": ["remote.storage.enable=true", "local.retention.bytes=1"]}
    of_mode = modes.get(containers.mode, [f"storage.mode={containers.mode}"])
    flags = [f"--set={it}" for it in (*of_mode, *settings)]
    containers.ask("topic", "create", topic, f"--partitions={partitions}", *flags)


def client(containers):
    return {"bootstrap.servers": containers.bootstrap(), "log_level": 0}


def wait(containers, is_done):
    until("the clients", lambda: is_done() or containers.check_alive(), pause_max=0)


def produce(containers, topic, producers, mib, meanwhile=lambda: None):
    """Each producer sends so many MiB at once. Returns the keys, which are all acknowledged."""
    outcomes, value = [], os.urandom(64 << 10)
    settings = {"enable.idempotence": True, "on_delivery": lambda error, _: outcomes.append(error)}
    clients = [Producer(client(containers) | settings) for _ in range(producers)]
    keys = [str(number).encode() for number in range(producers * mib * 16)]
    for number, key in enumerate(keys):
        clients[number % producers].produce(topic, value, key, number // producers // 8 % PARTITIONS)
    for count in len(keys) // 2, len(keys):
        wait(containers, lambda count=count: [it.poll(0.01) for it in clients] and len(outcomes) >= count)
        if count < len(keys):
            meanwhile()
    assert not any(outcomes), set(map(str, outcomes))
    return keys


def consume(containers, topic, keys, consumers):
    """Each consumer reads its partitions from the start, and together they get every record once."""
    found, settings = Counter(), {"group.id": "g", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    clients = [Consumer(client(containers) | settings) for _ in range(consumers)]
    for first, it in enumerate(clients):
        it.assign([TopicPartition(topic, index, 0) for index in range(first, PARTITIONS, consumers)])

    def has_all():
        found.update(record.key() for it in clients for record in it.consume(500, 0.01) if not record.error())
        return len(found) >= len(keys)
    wait(containers, has_all)
    for it in clients:
        it.close()
    assert found == Counter(keys)


def librdkafka_is_served_through_a_kill(containers):
    def kill():
        containers.stop(1)
        containers.starters[1]()
    create(containers, "events")
    consume(containers, "events", produce(containers, "events", 8, 60, kill), PARTITIONS)
    assert "io_uring is unavailable" in containers.log(1).read_text()
    assert containers.data(1).stat().st_uid == USER


def the_start_and_doctor_show_the_same_sum(containers):
    [shown] = set(re.findall(r"memory +(the bounds add up to \d+ MiB)", containers.log(1).read_text()))
    words = [f"--data-dir={containers.data(1)}", f"--pid={containers.running[1].pid}", "--only=memory-limit"]
    [check] = containers.run("doctor", *words)[0]["checks"]
    assert check["verdict"] == "pass" and shown in check["found"], (shown, check)
    assert "may be killed" not in containers.log(1).read_text()


def a_burst_slows_the_producers(containers):
    create(containers, "events")
    consume(containers, "events", produce(containers, "events", 8, 40), PARTITIONS)


def an_explicit_setting_wins_with_a_warning(containers):
    log = containers.log(1).read_text()
    assert "may be killed" in log and "engine.cache.bytes=" not in log, log


def wal_file_bytes(containers, node):
    return max(it.stat().st_size for it in containers.data(node).glob("shard-0/*.log"))


def init_sizes_the_wal_files_as_a_start_does(containers):
    containers.init()
    containers.add(2)
    assert wal_file_bytes(containers, 1) == wal_file_bytes(containers, 2)


def init_makes_small_wal_files_in_little_memory(containers):
    init_sizes_the_wal_files_as_a_start_does(containers)
    assert wal_file_bytes(containers, 1) < 32 << 20


def restore_sizes_the_wal_files_as_a_start_does(containers):
    """Node 1 is the backup, and has files of another size."""
    containers.own[1].append("engine.wal.file_bytes=20MiB")
    containers.init()
    containers.stop(1, signal.SIGTERM)
    restore = "cluster", "restore", containers.data(1), *containers.settings(2)
    containers.run(*restore, binary=containers.binaries[2])
    containers.start(2)
    until("the restored node", containers.status)
    containers.add(3)
    assert wal_file_bytes(containers, 2) == wal_file_bytes(containers, 3) < 20 << 20


def restore_fits_the_limit_that_the_nodes_ran_with(containers):
    create(containers, "scans", "max.message.bytes=8000000", partitions=1)
    outcomes, keys = [], [str(number).encode() for number in range(16)]
    settings = {"enable.idempotence": True, "message.max.bytes": 8_000_000}
    producer = Producer(client(containers) | settings)
    for key in keys:
        producer.produce("scans", os.urandom(7_000_000), key, on_delivery=lambda it, _: outcomes.append(it))
    wait(containers, lambda: not producer.flush(0.1))
    assert outcomes == [None] * len(keys), outcomes
    containers.stop_all()
    containers.common.pop()  # the seeds
    containers.confine(4, 128)
    restore = "cluster", "restore", *map(containers.data, (1, 2, 3)), *containers.settings(4)
    done = containers.attempt(*restore, binary=containers.binaries[4])
    assert done.returncode == 0 and "memory" not in done.stderr, done
    containers.start(4)
    until("the restored node", containers.status)
    consume(containers, "scans", keys, 1)


def a_library_leaves_room_for_its_program(containers):
    """The command `log` embeds the engine. It has a small cache by default, so this gives it less memory."""
    containers.confine(1, 48)
    command = [containers.binaries[1], "log", "import", "events", "-", "--data-dir=log", "--json"]
    done = subprocess.run(command, input=(b"x" * 9999 + b"\n") * 30_000, cwd=containers.folder,
                          capture_output=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 0 and json.loads(done.stdout), done


SUITES = [
    *(Suite([librdkafka_is_served_through_a_kill, the_start_and_doctor_show_the_same_sum], single(mib),
            f"{mib} MiB") for mib in (256, 128)),
    *(Suite([a_burst_slows_the_producers], single(mib, mode=mode), f"{mode}, {mib} MiB", full=mib == 256)
      for mib in (128, 256) for mode in ("tiered", "hybrid", "diskless")),
    *(Suite([a_burst_slows_the_producers], cluster(mib), f"cluster, {mib} MiB", full=mib == 256)
      for mib in (128, 256)),
    Suite([an_explicit_setting_wins_with_a_warning], single(128, "--set=engine.cache.bytes=128MiB")),
    Suite([init_makes_small_wal_files_in_little_memory], stopped_nodes(256)),
    Suite([init_sizes_the_wal_files_as_a_start_does], stopped_nodes(4096, "engine.cache.bytes=2GiB"),
          "a large cache", full=True),
    Suite([restore_sizes_the_wal_files_as_a_start_does], stopped_nodes(256)),
    Suite([restore_fits_the_limit_that_the_nodes_ran_with], cluster(128)),
    Suite([a_library_leaves_room_for_its_program]),
]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    if not memory_group():
        print("!! NOT RUN: a container's limits (they need root, and a cgroup with the memory controller)")
        sys.exit()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Containers, together=1)
