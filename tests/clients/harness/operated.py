"""Brokers with the clients and the operator's commands that most tests need.

Clients in all tests have their default settings, because tuning hides faults that users meet. The exceptions
are a setting that is the subject of a test, and those that give it its meaning: ids, logins, where to start,
who commits, and idempotence where duplicates are checked. Any other has its reason beside it.
"""

import contextlib
import os
import shutil
import signal
import struct
import uuid

import kafka
import wire
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from harness.offsets import commit, committed
from harness.store_proxy import StoreProxy
from rig import TIMEOUT_SECONDS, Cluster, until

#: The tests break connections on purpose, and librdkafka would log each.
CLIENT = {"log_level": 0}
#: A consumer that verifies checksums, and neither commits nor skips records by itself.
READER = {**CLIENT, "group.id": "none", "enable.auto.commit": False, "check.crcs": True,
          "auto.offset.reset": "error"}


def value(number):
    return b"record %06d " % number + b"x" * 1000


def send(bootstrap, topic, numbers, settings=()):
    """Produces to partition 0. Returns the set of error codes."""
    producer = Producer({**CLIENT, "bootstrap.servers": bootstrap, "enable.idempotence": True,
                         **dict(settings)})
    results = []
    for number in numbers:
        producer.produce(topic, value(number), partition=0, callback=lambda error, _: results.append(error))
    assert producer.flush(TIMEOUT_SECONDS) == 0, f"timed out: producing to {topic}"
    return {error.code() for error in results if error}


def read_messages(bootstrap, topic, start=OFFSET_BEGINNING, partition=0, settings=()):
    """What a new consumer reads up to the partition's end."""
    found = []
    with Consumer({**READER, "bootstrap.servers": bootstrap, "enable.partition.eof": True,
                   **dict(settings)}) as consumer:
        consumer.assign([TopicPartition(topic, partition, start)])

        def is_at_end():
            for message in consumer.consume(10000, 0.05):
                if error := message.error():
                    assert error.code() == KafkaError._PARTITION_EOF, f"{topic}: {error}"
                    return True
                found.append(message)
        until(f"the end of {topic}", is_at_end, pause_max=0)
    return found


def read(bootstrap, topic):
    return [(it.offset(), it.value()) for it in read_messages(bootstrap, topic)]


def check_records(bootstrap, topic, numbers):
    """Partition 0 has exactly these records, each with its number as its offset."""
    found = read(bootstrap, topic)
    offsets = [offset for offset, _ in found]
    assert found == [(it, value(it)) for it in numbers], f"{topic}: {offsets[:1]} to {offsets[-1:]}"


class Operated(Cluster):
    """A cluster with clients. Its methods are about partition 0 of a topic."""

    #: Makes the requests to MinIO fail. There is none if the store is a directory.
    proxy = None

    @classmethod
    def with_store(cls, bucket, thalweg, folder):
        """The nodes have admin ports, and their own prefix in the bucket or else a directory."""
        rig = cls(thalweg, folder)
        rig.use_admin_ports()
        if bucket:
            rig.proxy = StoreProxy(bucket.port)
            rig.cleanup.callback(lambda: rig.proxy and rig.proxy.close())
            rig.objects_folder = rig.folder.parent / "store/bucket" / rig.folder.name
            rig.use_store(f"s3://bucket/{rig.folder.name}?endpoint=http://127.0.0.1:{rig.proxy.port}")
        else:
            rig.use_directory()
        return rig

    def prefer_directory(self):
        """Leaves MinIO to --full, because S3 costs much more CPU time. Call it before a broker starts."""
        if self.proxy and not self.is_full:
            self.proxy.close()
            self.proxy = None
            self.common.remove(f"store.url={self.store}")
            self.use_directory()

    def objects(self, prefix):
        """The objects below a prefix. MinIO keeps each as a folder, whose name is the object's."""
        found = os.walk(self.objects_folder / prefix)
        if not self.proxy:
            return {f"{folder}/{file}" for folder, _, files in found for file in files}
        return {folder for folder, _, files in found if "xl.meta" in files}

    def client(self, **settings):
        """The settings of a librdkafka client. Underscores stand for dots, except in callbacks' names."""
        own = {name if callable(it) else name.replace("_", "."): it for name, it in settings.items()}
        return {**CLIENT, "bootstrap.servers": self.bootstrap(), **own}

    def admin(self):
        return contextlib.closing(kafka.KafkaAdminClient(bootstrap_servers=self.bootstrap()))

    def produce(self, topic, numbers):
        assert not (errors := send(self.bootstrap(), topic, numbers)), errors

    def check(self, topic, numbers):
        check_records(self.bootstrap(), topic, numbers)

    def eventually(self, *words, node=None):
        """Repeats a query that fails while a leader or a coordinator is missing."""
        def look():
            with contextlib.suppress(AssertionError):
                found = self.ask(*words, node=node)
                parts = [*found.get("partitions", ()), *found.get("offsets", ())]
                assert not any("error" in it for it in parts)
                return [found]
        return until(" ".join(words), look)[0]

    def partition(self, topic):
        return self.eventually("topic", "describe", topic)["partitions"][0]

    def mode(self, topic):
        return self.eventually("topic", "describe", topic)["storage_mode"]

    def reassign(self, topic, replicas):
        partition = kafka.TopicPartition(topic, 0)
        with self.admin() as admin:
            assert admin.alter_partition_reassignments({partition: replicas}) == {partition: None}

    def place(self, topic, replicas):
        """Moves the partition to these nodes, and makes the first its leader."""
        self.reassign(topic, replicas)

        def is_moved():
            found = self.partition(topic)
            return found["replicas"] == replicas and sorted(found["in_sync"]) == sorted(replicas)
        until(f"{topic} to be on {replicas}", is_moved)
        self.elect(topic, replicas[0])

    def elect(self, topic, preferred):
        self.await_no_demotion()
        with self.admin() as admin:
            admin.elect_leaders(0, {topic: [0]})
        until(f"node {preferred} to lead {topic}", lambda: self.partition(topic)["leader"] == preferred)

    def await_no_demotion(self):
        """A demoted node cannot be elected. On a busy machine, a slow response of the store demotes one."""
        def look():
            if not (status := self.status()):
                return False
            demoted = [it for it in status["nodes"] if it["id"] in self.running and it["is_demoted"]]
            problems = [problem for it in demoted for problem in it["problems"]]
            assert not any("cannot reach node" in it or "failing link" in it for it in problems), problems
            return not demoted
        until("no node to be demoted", look)

    def create_with_flags(self, topic, *flags):
        """The broker waits only 10 s for the store. After that the topic exists, and opens later."""
        done = self.attempt("topic", "create", topic, *flags, "--broker", self.address())
        if done.returncode:
            assert "the topic exists, and is available when it does" in done.stderr, done.stderr
            wire.start_offset(self.address(), topic)

    def create(self, topic, *settings, on=None):
        self.create_with_flags(topic, *(f"--set={it}" for it in settings))
        if on:
            self.place(topic, on)

    def await_fencing(self):
        """Waits until exactly the running nodes are up, and one of them is the controller."""
        def is_settled():
            status = self.status()
            return status and status["controller"] in self.running and all(
                (it["state"] == "up") == (it["id"] in self.running) for it in status["nodes"])

        def has_applied(node):
            with contextlib.suppress(ConnectionError, struct.error):
                return set(wire.metadata(self.addresses[node][0], "any")[0]) == set(self.running)
        # The status shows a silent node as down before the controller has fenced it, and costs a process.
        until(f"only nodes {sorted(self.running)} to be up, and each to know it",
              lambda: all(map(has_applied, self.running)) and is_settled())

    @contextlib.contextmanager
    def without(self, node):
        """Kills a node, and waits until it is fenced. Afterwards the cluster is healthy again."""
        self.stop(node)
        self.await_fencing()
        yield
        self.start(node)
        self.healthy()

    def commit(self, group, topic, offset):
        with Consumer(self.client(group_id=group)) as consumer:
            commit(consumer, [TopicPartition(topic, 0, offset)], TIMEOUT_SECONDS)

    def committed(self, group, topic):
        with Consumer(self.client(group_id=group)) as consumer:
            return committed(consumer, [TopicPartition(topic, 0)], TIMEOUT_SECONDS)[0]

    def await_metadata_upload(self, end):
        def is_uploaded():
            partitions = self.run("tier", "status", "--from", self.store)[0]["partitions"]
            return any(it["partition"] == "broker/metadata" and it["end"] >= end for it in partitions)
        until("the upload of the metadata", is_uploaded)

    def recover(self):
        """Deletes the data directory of broker 1, and makes a new one from `self.store`."""
        shutil.rmtree(self.data(1), ignore_errors=True)
        # The size of the WAL files is fixed when a directory is created.
        config = self.folder / "recover.toml"
        config.write_text("[engine]\nshards = 1\n[engine.wal]\nfile_bytes = 8388608\n")
        self.run("recover", "-y", "--from", self.store, f"--config={config}", f"--data-dir={self.data(1)}")

    def check_goes_on(self, *topics):
        """Ends every test of recovery, repair or migration: write, restart, write, kill -9, read.

        Each write creates a topic, commits an offset, and appends to the new topics and to `topics`.
        """
        before, added, created = {it: read(self.bootstrap(), it) for it in topics}, {}, []
        for how, numbers in (signal.SIGTERM, range(10)), (signal.SIGKILL, range(10, 20)):
            created.append(name := f"afterwards-{uuid.uuid4().hex[:8]}")
            self.create(name, "retention.ms=987654321")
            self.settle()
            for topic in *topics, *created:
                self.produce(topic, numbers)
                added.setdefault(topic, []).extend(map(value, numbers))
            self.commit(name, name, 7)
            self.restart_all(how)
            for name in created:
                setting = wire.topic_configs(self.address(), name).get("retention.ms")
                assert setting == "987654321", f"a new topic or its setting is lost after {how.name}"
        for name in created:
            assert self.committed(name, name) == 7, f"the offset of {name} is lost"
        for topic, values in added.items():
            old, found = before.get(topic, []), read(self.bootstrap(), topic)
            assert found[:len(old)] == old, f"the earlier records of {topic} have changed"
            assert [it for _, it in found[len(old):]] == values, f"the new records of {topic} differ"
