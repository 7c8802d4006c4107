"""Hybrid and diskless topics on a single broker that has a disk."""

import contextlib
import os
import signal
from pathlib import Path

import kafka
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from harness.files import unpacked
from harness.operated import Operated, value
from harness.runner import Suite, needs, report
from harness.store_proxy import ERROR, HANG
from modes.load import REMOTE_MODES, Load, advance, check
from protocol.batches import OFFSET_OUT_OF_RANGE, batch, fetch, produce
from rig import TIMEOUT_SECONDS, until
from wire import start_offset, topic_configs

#: Where each mode has its objects on a broker with a disk.
FOLDERS = {"hybrid": "", "diskless": "diskless/"}


def create_both(rig, *settings):
    """A topic for each mode, named after it."""
    for mode in REMOTE_MODES:
        rig.create(mode, f"storage.mode={mode}", *settings)


def await_merging(rig):
    for mode in REMOTE_MODES:
        until(f"{mode} objects to be merged",
              lambda mode=mode: rig.metric("storage_unmerged_objects", mode=mode) == 0)


def assert_invalid(futures, *words):
    [future] = futures.values()
    try:
        future.result(TIMEOUT_SECONDS)
    except KafkaException as refusal:
        [error] = refusal.args
        assert error.code() == KafkaError.INVALID_CONFIG, error
        assert all(word in error.str() for word in words), f"{words} are not in the reason: {error}"
    else:
        raise AssertionError(f"accepted: {list(futures)}, {words}")


def invalid_settings_are_refused_with_the_reason(rig):
    def create(config):
        return admin.create_topics([NewTopic("refused", 1, config=config)])

    def alter(topic, name, to):
        entry = ConfigEntry(name, to, incremental_operation=AlterConfigOpType.SET)
        return admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])])
    rig.single()
    admin, modes = AdminClient(rig.client()), ["local", *REMOTE_MODES]
    assert_invalid(create({"storage.mode": "cloud"}), "storage.mode", *modes)
    for name in "batch.size", "batch.timeout.ms", "upload.parallelism", "read.cache.size":
        assert_invalid(create({"storage.mode": "diskless", f"remote.storage.{name}": "-5"}), name)
    for mode in modes:
        rig.create(mode, f"storage.mode={mode}")
        assert_invalid(alter(mode, "storage.mode", "cloud"), "storage.mode")
        assert rig.mode(mode) == mode
    assert sorted(admin.list_topics(timeout=TIMEOUT_SECONDS).topics) == sorted(modes)
    rig.stop(1)

    rig.common.remove(f"store.url={rig.store}")
    rig.single(node=2)
    admin = AdminClient(rig.client())
    for mode in REMOTE_MODES:
        assert_invalid(create({"storage.mode": mode}), "store.url")
    refused = rig.attempt("serve", "--stateless", f"--listen={rig.address(3)}", "--set=admin.enabled=false")
    assert refused.returncode != 0 and "store.url" in refused.stderr, refused


def the_command_line_sets_and_shows_the_mode(rig):
    rig.common.remove(f"store.url={rig.store}")
    region = ["--tiering-region", "us-east-1"] if rig.proxy else []
    rig.single("--tiering-enabled", "--tiering-bucket", rig.store, *region,
               "--set=topic_defaults.storage_mode=diskless")
    for mode in "local", *REMOTE_MODES:
        rig.create_with_flags(mode, "--storage-mode", mode)
        shown = rig.attempt("topic", "describe", mode, "--broker", rig.address()).stdout
        for line in f"Storage Mode: {mode.title()}\n", "WAL backend", "segment backend", "buffer strategy":
            assert line in shown, shown
    rig.create_with_flags("tuned", "--storage-mode", "diskless", "--remote-storage-batch-size", "65536",
                          "--remote-storage-batch-timeout-ms", "20")
    wanted = {"storage.mode": "diskless", "remote.storage.batch.size": "65536",
              "remote.storage.batch.timeout.ms": "20", "remote.storage.upload.parallelism": "4"}
    assert wanted.items() <= (found := topic_configs(rig.address(), "tuned")).items(), found
    assert rig.attempt("topic", "create", "x", "--storage-mode=cloud", "--broker", rig.address()).returncode
    rig.create("default")
    rig.create("compacted", "cleanup.policy=compact")
    assert (rig.mode("default"), rig.mode("compacted")) == ("diskless", "diskless")
    rig.produce("default", range(10))
    assert rig.objects("diskless/wal/claim"), "the bucket of --tiering-bucket is not used"

    # The default is for new topics only.
    rig.stop(1, signal.SIGTERM)
    rig.single(f"--set=store.url={rig.store}")
    assert (rig.mode("default"), rig.mode("compacted")) == ("diskless", "diskless")
    rig.check("default", range(10))


@needs("MinIO")
def diskless_records_never_reach_the_disk(rig):
    """The same records in a local topic show that the counter works."""
    def written(topic):
        before = rig.counter("io", "write_bytes")
        rig.produce(topic, numbers)
        rig.check(topic, numbers)
        until("the merge", lambda: rig.metric("storage_unmerged_objects", mode="diskless") == 0)
        return rig.counter("io", "write_bytes") - before

    def is_on_disk():
        for file in (Path(parent, name) for parent, _, names in os.walk(rig.data(1)) for name in names):
            # Sealing renames and removes files.
            with contextlib.suppress(FileNotFoundError):
                if file.is_file() and value(7) in unpacked(file):
                    return True
        return False
    # A change of the metadata counts as up to 256 KiB, and a few fall into the measurement.
    numbers = range(64_000)
    size = len(numbers) * len(value(0))
    rig.single("--set=tier.upload_age_max_ms=500")
    rig.create("diskless", "storage.mode=diskless")
    rig.create("local")
    diskless = written("diskless")
    assert not is_on_disk(), "a diskless record is in the data directory"
    local = written("local")
    until("a local record in the data directory", is_on_disk)
    report(f"bytes written to disk for {size} bytes of records: diskless {diskless}, local {local}")
    if not local:
        report("!! NOT RUN: the write counter of a diskless topic (the file system counts no writes)")
        return
    # The broker's metadata is on the disk, with the producer ids.
    assert diskless < size / 50 and local >= size


@needs("MinIO")
def a_hybrid_tail_is_acknowledged_without_the_store_and_survives_a_kill(rig):
    rig.single()
    create_both(rig)
    for mode in REMOTE_MODES:
        rig.produce(mode, range(10))
    rig.proxy.set_rule(lambda _: HANG)
    for number in range(10, 20):
        assert produce(rig.address(), "hybrid", batch([value(number)]), acks=1) == (0, number)
    for topic, acks in ("hybrid", -1), ("diskless", -1), ("diskless", 1):
        number = 20 if topic == "hybrid" else 99
        error, _ = produce(rig.address(), topic, batch([value(number)]), acks=acks, timeout_ms=700)
        assert error, f"{topic} has acknowledged acks={acks} without the store"
    for mode in REMOTE_MODES:
        error, high_watermark, values = fetch(rig.address(), mode, 0)
        assert (error, high_watermark, list(values)) == (0, 10, list(range(10))), (mode, high_watermark)
    # The flush for this one covers record 20 too.
    assert produce(rig.address(), "hybrid", batch([value(21)]), acks=1) == (0, 21)
    rig.stop(1)
    rig.proxy.set_rule(None)
    rig.single()
    rig.produce("hybrid", range(22, 30))
    rig.check("hybrid", range(30))
    rig.check("diskless", range(10))

    # The tail has reached the store since.
    rig.stop(1)
    rig.recover()
    rig.single()
    rig.check("hybrid", range(30))
    rig.check_goes_on(*REMOTE_MODES)


def recover_finds_every_record_that_the_store_has_acknowledged(rig):
    """Only some of them are in segments. The topics are as new as they can be."""
    rig.single()
    loads = [Load(rig, mode, mode) for mode in REMOTE_MODES]
    advance(loads)
    rig.stop(1)
    rig.recover()
    rig.single("--set=tier.upload_age_max_ms=500")
    assert [rig.mode(mode) for mode in REMOTE_MODES] == REMOTE_MODES
    for folder in FOLDERS.values():
        until("a segment", lambda folder=folder: rig.objects(f"{folder}segment"))
    advance(loads, 1000)
    rig.stop(1)
    rig.recover()
    rig.single()
    advance(loads)
    check(loads)
    rig.check_goes_on(*REMOTE_MODES)


def a_single_broker_becomes_a_cluster_with_its_topics(rig):
    rig.single()
    create_both(rig)
    for mode in REMOTE_MODES:
        rig.produce(mode, range(100))
    rig.stop(1, signal.SIGTERM)
    rig.single()
    for mode in REMOTE_MODES:
        rig.produce(mode, range(100, 200))
    rig.stop(1)
    rig.form()
    for mode in REMOTE_MODES:
        assert rig.mode(mode) == mode
        rig.produce(mode, range(200, 300))
        rig.place(mode, [2, 3, 1])
        rig.produce(mode, range(300, 400))
        rig.check(mode, range(400))
    rig.check_goes_on(*REMOTE_MODES)


def check_deletions(rig, topics, restart):
    """Deleted records and topics stay deleted. `topics` are named after their modes."""
    for topic in topics:
        rig.create(topic, f"storage.mode={topic}")
        rig.produce(topic, range(100))
    # A kill leaves the records in WAL objects, and a shutdown merges them.
    for start, how in (40, signal.SIGKILL), (50, signal.SIGTERM), (60, signal.SIGKILL):
        with rig.admin() as admin:
            admin.delete_records({kafka.TopicPartition(topic, 0): start for topic in topics})
        restart(how)
        for topic in topics:
            assert (found := start_offset(rig.address(), topic)) == start, f"{topic} starts at {found}"
            leader = rig.address(rig.partition(topic)["leader"])
            assert fetch(leader, topic, start - 1)[0] == OFFSET_OUT_OF_RANGE
            rig.check(topic, range(start, 100))
    for topic in topics:
        rig.produce(topic, range(100, 110))
        rig.ask("topic", "delete", topic, "--yes")
        rig.create(topic, f"storage.mode={topic}")
        rig.check(topic, [])
        rig.produce(topic, range(5))
    restart(signal.SIGKILL)
    for topic in topics:
        rig.produce(topic, range(5, 10))
        rig.check(topic, range(10))


def deleted_records_and_topics_stay_deleted(rig):
    rig.single()
    check_deletions(rig, REMOTE_MODES, rig.restart_all)


@needs("MinIO")
def wal_objects_are_deleted_after_they_are_merged_and_not_before(rig):
    """Also those of a process that was killed."""
    def write(numbers):
        for mode in REMOTE_MODES:
            for number in numbers:
                assert produce(rig.address(), mode, batch([value(number)])) == (0, number)
        return {name for folder in FOLDERS.values() for name in rig.objects(f"{folder}wal/stream")}
    rig.common.append("tier.upload_age_max_ms=200")
    rig.proxy.set_rule(lambda it: it.is_put("diskless/segment") and ERROR)
    rig.single()
    create_both(rig, "remote.storage.batch.timeout.ms=0")
    first = write(range(20))
    until("failed merges", lambda: rig.proxy.injected[ERROR.name] >= 3)
    assert len(rig.objects("diskless/wal/stream")) >= 20
    rig.stop(1)
    rig.proxy.set_rule(None)
    rig.single()
    second = write(range(20, 40))
    await_merging(rig)

    def are_deleted():
        # A fence is never deleted, and neither is the object that has a stream's floor.
        left = {name for folder in FOLDERS.values() for name in rig.objects(f"{folder}wal/stream")}
        left = {name for name in left if not name.endswith(str(2**64 - 1))}  # marks a stream as all merged
        return not left & first and len(left & second) <= 2 * len(REMOTE_MODES)
    until("the WAL objects to be deleted", are_deleted)
    rig.stop(1)
    rig.single()
    for mode in REMOTE_MODES:
        rig.check(mode, range(40))
    misses = rig.metric("storage_cache_misses_total", mode="diskless")
    assert misses > 0, "the records did not come from segments"


SUITES = [
    Suite([recover_finds_every_record_that_the_store_has_acknowledged], full=True),
    Suite([a_single_broker_becomes_a_cluster_with_its_topics], Operated.prefer_directory),
    Suite([a_hybrid_tail_is_acknowledged_without_the_store_and_survives_a_kill]),
    Suite([deleted_records_and_topics_stay_deleted], Operated.prefer_directory, "single"),
    Suite([wal_objects_are_deleted_after_they_are_merged_and_not_before]),
    Suite([diskless_records_never_reach_the_disk]),
    Suite([invalid_settings_are_refused_with_the_reason], Operated.prefer_directory),
    Suite([the_command_line_sets_and_shows_the_mode]),
]
