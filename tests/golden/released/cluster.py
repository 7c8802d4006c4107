"""Opens what each release stored in a cluster and in a stateless broker's bucket, both left by kill -9.
From release c7cf98f on, it also restores an online backup of that cluster. A cluster from below feature level
3 is also upgraded without each of its members in turn, which returns later.

    cluster.py BINARY                  read what the release read; write, restart, write, kill -9, read
    cluster.py BINARY --only NAME      the same for one release
    cluster.py BINARY --release NAME   write a new archive, with the binary of that release

Run it with the Python of tests/clients/install, which has confluent-kafka.
"""

import argparse
import fcntl
import hashlib
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
from functools import partial
from itertools import product
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from rig import PATIENT, TIMEOUT_SECONDS, Cluster, enter_namespaces, until

HERE = Path(__file__).resolve().parent
COMPACTED_SOON = ["cleanup.policy=compact", "segment.ms=1000", "max.compaction.lag.ms=1000"]
#: An archive has those that its release could create.
TOPICS = {
    "cluster": {
        "local": [],
        "hybrid": ["storage.mode=hybrid"],
        "diskless": ["storage.mode=diskless"],
        "tiered": ["remote.storage.enable=true"],
        "compacted": ["cleanup.policy=compact"],
        "compacted-hybrid": ["storage.mode=hybrid", *COMPACTED_SOON],
        "to-diskless": ["storage.mode=local"],
        "to-hybrid": ["storage.mode=diskless"],
        "to-local": ["storage.mode=hybrid"],
    },
    "stateless": {
        "diskless": ["storage.mode=diskless"],
        "compacted-diskless": ["storage.mode=diskless", *COMPACTED_SOON],
    },
}
PARTITIONS, RECORDS = 3, 60
#: The groups, which are named after their protocols.
GROUPS = ("classic", "consumer")
BACKUP = "cluster-backup.tar.xz"
#: A cluster stays at the first level while a member is down.
FEATURE_LEVELS = 3, 4
#: The releases whose clusters are at a lower level.
OLDER = ("e0d8571", "4c0294e")
CENTURY_MS = 100 * 365 * 24 * 3600 * 1000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


class Released(Cluster):
    """A cluster or a stateless broker, with the addresses and folders that the archives have stored."""

    def __init__(self, thalweg, folder, kind):
        super().__init__(thalweg, folder)
        self.kind, self.nodes = kind, (1, 2, 3) if kind == "cluster" else (1,)
        # No other test uses this part of loopback.
        for node in self.nodes:
            *self.addresses[node], admin = (f"127.84.87.{node}:{port}" for port in range(19411, 19415))
            self.advertised[node], self.admin_addresses[node] = self.addresses[node], admin
        self.use_admin_ports(*self.nodes)
        self.client = {"bootstrap.servers": self.address(1), "log_level": 0}
        self.env |= {"THALWEG_BROKER": self.address(1), "THALWEG_NEW_PASSWORD": "not-a-secret"}
        # A directory remembers its bucket's URL, and this one is the same wherever the archive is unpacked.
        self.common = f"""store.url=file:///proc/self/cwd/bucket engine.threads.pin=false
            engine.threads.poll_us=0 security.authorization=true security.super_users=["User:ANONYMOUS"]
            groups.offsets_retention_ms={CENTURY_MS} transactions.id_retention_ms={CENTURY_MS}""".split()
        if kind == "cluster":
            self.common += [PATIENT, "engine.wal.file_bytes=4MiB", "backup_dir=backups"]

    def __exit__(self, failure, *_):
        super().__exit__()
        for log in sorted(self.folder.glob("node-?.log")) if failure else []:
            print(f"--- {log.name}\n{log.read_text()[-3000:]}", file=sys.stderr)

    def data(self, node):
        return self.folder / f"node-{node}"

    def settings(self, node):
        if self.kind == "cluster":
            return super().settings(node)
        given = [f"listeners.0.address={self.address(node)}", *self.common, *self.own[node]]
        return ["--stateless", *(f"--set={it}" for it in given)]

    def is_ready(self):
        self.check_alive()
        try:
            if any(map(self.unreadiness, self.running)):
                return False
        except OSError:
            return False
        if self.kind == "stateless":
            return True
        [status] = self.run("cluster", "status")
        are_up = all(node["state"] == ("up" if node["id"] in self.running else "down")
                     for node in status["nodes"])
        is_replicated = not status["under_replicated"] or len(self.running) < len(self.nodes)
        return are_up and is_replicated and not status["offline"]

    def talk_to(self, node: int) -> None:
        self.client["bootstrap.servers"] = self.env["THALWEG_BROKER"] = self.address(node)

    def settle(self):
        until("the brokers are ready", self.is_ready)

    def found(self):
        os.mkdir("bucket")
        if self.kind == "cluster":
            self.run("cluster", "init", *self.settings(1))
        for node in self.nodes:
            (self.add if node > 1 else self.start)(node)
            self.settle()

    def total(self, metric):
        return sum(sum(self.series(metric, node)) for node in self.nodes)


def new_producer(brokers, name):
    producer = Producer({**brokers.client, "transactional.id": name})
    producer.init_transactions(TIMEOUT_SECONDS)
    return producer


def begin(brokers, producer, turn):
    """Opens a transaction on every partition and a group. Returns the acknowledged records."""
    sent, group = [], Consumer({**brokers.client, "group.id": "readers"})
    producer.begin_transaction()
    for topic in brokers.topics:
        for n in range(RECORDS):
            # Some keys are of this turn alone, so that compaction leaves records of every turn.
            key, value = f"{turn if n < 6 else 'any'}-{n}", f"{turn} {n} " + "x" * 300
            headers = {"from": "release"}
            producer.produce(
                topic, value, key, n % PARTITIONS, lambda _, it: sent.append(it), headers=headers
            )
    offsets = [TopicPartition("diskless", 0, turn)]
    producer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), TIMEOUT_SECONDS)
    assert producer.flush(TIMEOUT_SECONDS) == 0 and not any(record.error() for record in sent)
    group.close()
    return sent


def row(record):
    """A record's identity, which in a compacted topic is its key, and its contents."""
    place = record.key() if record.topic().startswith("compacted") else record.offset()
    contents = record.offset(), record.timestamp()[1], record.key(), record.value()
    return (record.topic(), record.partition(), place), contents


def write(brokers, turn):
    """Commits one transaction and aborts another. Returns the committed records."""
    producer = new_producer(brokers, "writer")
    committed = begin(brokers, producer, turn)
    producer.commit_transaction(TIMEOUT_SECONDS)
    begin(brokers, producer, 1000 + turn)
    producer.abort_transaction(TIMEOUT_SECONDS)
    return dict(map(row, committed))


def read(brokers):
    """All committed records. A new leader's high watermark may lag, so a record of its own marks the end."""
    left = {(topic, n) for topic in brokers.topics for n in range(PARTITIONS)}
    producer, end, records = Producer(brokers.client), os.urandom(8), []
    for topic, partition in left:
        producer.produce(topic, end, "end", partition)
    assert producer.flush(TIMEOUT_SECONDS) == 0
    consumer = Consumer({**brokers.client, "group.id": "none"})
    consumer.assign([TopicPartition(*each, OFFSET_BEGINNING) for each in left])
    while left:
        record = consumer.poll(TIMEOUT_SECONDS)
        assert record is not None, f"timed out reading {left}"
        assert not record.error(), record.error()
        if record.value() == end:
            left.discard((record.topic(), record.partition()))
        elif record.key() != b"end":
            assert record.headers() == [("from", b"release")]
            records.append(row(record))
    consumer.close()
    return dict(records)


def committed_offset(brokers, group):
    consumer = Consumer({**brokers.client, "group.id": group})
    found = []

    def is_fetched():
        try:
            found.extend(consumer.committed([TopicPartition("diskless", 0)], TIMEOUT_SECONDS))
        except KafkaException as error:
            # A coordinator can move just after a start, and this call of librdkafka does not retry.
            if error.args[0].code() != KafkaError.NOT_COORDINATOR:
                raise
        return found

    until("the coordinator responds", is_fetched)
    consumer.close()
    return found[0].offset


def metadata(brokers):
    return {
        "offsets": {group: committed_offset(brokers, group) for group in ("readers", *GROUPS)},
        "groups": [brokers.run("group", "describe", group)[0]["type"] for group in GROUPS],
        "producer": brokers.run("txn", "describe", "writer")[0]["producer_id"],
        "settings": {
            topic: {it["key"]: it["value"] for it in described["settings"] if it["key"] in str(given)}
            for topic, given in brokers.topics.items()
            for described in brokers.run("topic", "describe", topic)
        },
        **{kind: brokers.run(kind, "list") for kind in ("user", "acl", "quota")},
    }


def digests(records):
    rows = {}
    for place, contents in sorted(records.items()):
        rows.setdefault(place[0], []).append((place, contents))
    return {topic: [len(it), hashlib.sha256(repr(it).encode()).hexdigest()] for topic, it in rows.items()}


def compare(expected, found, path):
    """A later release may print more fields."""
    if isinstance(expected, dict) and isinstance(found, dict):
        for name, value in expected.items():
            compare(value, found.get(name), f"{path}.{name}")
    elif isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        compare(dict(enumerate(expected)), dict(enumerate(found)), path)
    else:
        assert expected == found, f"{path}: expected {expected}, found {found}"


def change_mode(brokers, topic, mode):
    def has_moved():
        [described] = brokers.run("topic", "describe", topic)
        return described["storage_mode"] == mode and "partitions_to_move" not in described

    brokers.run("topic", "alter", topic, "--set", f"storage.mode={mode}")
    until(f"{topic} has moved", has_moved)


def is_compacted_in_bucket(brokers):
    bucket = Path("bucket", "stateless" if brokers.kind == "stateless" else "").resolve()
    [status] = brokers.run("tier", "status", "--from", bucket.as_uri())
    sizes = [it["bytes"] for it in status["partitions"] if "compacted-" in it["partition"]]
    # Four transactions have been uploaded, and the values of little more than one remain.
    return len(sizes) == PARTITIONS and sum(sizes) < 2 * RECORDS * 300


def feature_level(brokers):
    return brokers.run("cluster", "status")[0]["feature_level"]


def pack(archive, left_out):
    flags = ["--owner=0", "--group=0", "--exclude=./node-?.log", f"--exclude=./{left_out}"]
    subprocess.run(["tar", *flags, "-cJf", archive, "."], check=True)


def make(brokers, archive):
    brokers.topics = TOPICS[brokers.kind]
    brokers.found()
    for name, given in brokers.topics.items():
        flags = [f"--set={it}" for it in (*given, "retention.ms=-1")]
        brokers.run("topic", "create", name, "--partitions", str(PARTITIONS), *flags)
    brokers.run("user", "create", "alice")
    brokers.run("acl", "add", "alice", "--allow", "read", "--topic", "diskless")
    brokers.run("quota", "set", "--for-user", "alice", "--producer-byte-rate", "1MiB")
    records = write(brokers, 1)
    for topic in brokers.topics:
        if topic.startswith("to-"):
            change_mode(brokers, topic, topic.removeprefix("to-"))
    records |= write(brokers, 2)
    for offset, group in enumerate(GROUPS, 7):
        member = Consumer({**brokers.client, "group.id": group, "group.protocol": group})
        member.subscribe(["diskless"])
        until("a consumer has joined", lambda it=member: it.poll(0) is None and it.assignment())
        member.commit(offsets=[TopicPartition("diskless", 0, offset)], asynchronous=False)
        member.close()
    # The records so far end up in segments, and the rest stay in WAL objects.
    until("all is merged", lambda: brokers.total("storage_unmerged_objects") == 0)
    until("all is uploaded", lambda: brokers.total("history_backlog_bytes") == 0)
    until("the bucket is compacted", lambda: is_compacted_in_bucket(brokers))
    records |= write(brokers, 3)
    assert read(brokers) == records
    Path("expected.json").write_text(json.dumps({"records": digests(records), "metadata": metadata(brokers)}))
    unfinished = new_producer(brokers, "unfinished")
    begin(brokers, unfinished, 2000)
    if brokers.kind == "cluster":
        [backup] = brokers.run("backup", "release")
        assert backup["complete"] and not backup["skipped_nodes"], backup
    assert brokers.total("storage_unmerged_objects") > 0
    brokers.stop_all()
    pack(archive, left_out="backups")
    if brokers.kind == "cluster":
        pack(archive.with_name(BACKUP), left_out="node-?")


def check(brokers, archive, dead=None):
    subprocess.run(["tar", "-xJf", archive], check=True)
    expected = json.loads(Path("expected.json").read_text())
    brokers.topics = {name: TOPICS[brokers.kind][name] for name in expected["records"]}
    if archive.name == BACKUP:
        # This makes a cluster of one node.
        brokers.nodes, parts = (1,), sorted(Path().glob("backups/*/node-*"))
        brokers.run("cluster", "restore", *parts, "--yes", *brokers.settings(1))
    for node in brokers.nodes:
        if node != dead:
            brokers.start(node)
            brokers.talk_to(node)
    brokers.settle()
    if brokers.kind != "stateless":
        until("the feature level", lambda: feature_level(brokers) == FEATURE_LEVELS[dead is None])
    # This aborts the transaction that the release left open, unless it has timed out.
    new_producer(brokers, "unfinished")
    records, found = read(brokers), metadata(brokers)
    if archive.name == BACKUP:
        assert found["producer"] != expected["metadata"]["producer"], "a restore has reused a producer id"
        expected["metadata"]["producer"] = found["producer"]
    compare(expected, {"records": digests(records), "metadata": found}, "released")
    for turn, ending in [(4, signal.SIGTERM), (5, signal.SIGKILL)]:
        brokers.run("topic", "create", f"new-{turn}")
        records |= write(brokers, turn)
        expected["metadata"]["offsets"]["readers"] = turn
        brokers.restart_all(ending)
    if dead:
        brokers.start(dead)
        brokers.settle()
        # The member that has returned must now take the place of another.
        brokers.stop(dead % 3 + 1, signal.SIGTERM)
        brokers.talk_to(dead)
        brokers.settle()
        records |= write(brokers, 5)
    compare(digests(records), digests(read(brokers)), "records")
    compare(expected["metadata"], metadata(brokers), "metadata")
    assert brokers.run("topic", "describe", "new-4") and brokers.run("topic", "describe", "new-5")
    without = f" without node {dead}" if dead else ""
    print(f"{archive.relative_to(HERE)} opens complete{without}, and takes more transactions")


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--only", default="*")
    parser.add_argument("--release")
    arguments = parser.parse_args()
    # In a network of its own, every port is free.
    if enter_namespaces("--net", *(["--map-root-user"] if os.geteuid() else [])):
        with socket.socket() as control:
            fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    for kind in TOPICS:
        name = f"{kind}.tar.xz"
        found = sorted(HERE.glob(f"{arguments.only}/{name}"))
        archives = [HERE / arguments.release / name] if arguments.release else found
        assert archives, f"there is no {name}"
        if kind == "cluster" and not arguments.release:
            archives += sorted(HERE.glob(f"{arguments.only}/{BACKUP}"))
        older = [it for it in archives if kind == "cluster" and it.parent.name in OLDER]
        for archive, dead in [*product(archives, [None]), *product(older, [1, 2, 3])]:
            assert not (arguments.release and archive.exists()), "the data of a release never changes"
            with tempfile.TemporaryDirectory() as folder, Released(arguments.binary, folder, kind) as brokers:
                os.chdir(folder)
                (make if arguments.release else partial(check, dead=dead))(brokers, archive)


if __name__ == "__main__":
    main()
