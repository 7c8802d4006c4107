"""What the tests of storage modes share: brokers behind a proxy to MinIO, and a load that checks itself."""

import contextlib
import os
import re
import shutil
import subprocess
import threading
import time
from http.client import HTTPConnection
from pathlib import Path

from batches import fetch
from cluster_operations import CLIENT, Operated, send
from confluent_kafka import Consumer, TopicPartition
from kills import compare
from load import PARTITIONS, Producers, read_all
from network import split
from nodes import TIMEOUT_SECONDS, free_address, until
from offsets import committed
from store_proxy import StoreProxy
from wire import metadata

REMOTE_MODES = ["hybrid", "diskless"]
#: Few records are in flight, which leaves the cores to the brokers. A paused broker is given up soon.
PRODUCER = {**CLIENT, "queue.buffering.max.messages": 60, "socket.timeout.ms": 5000,
            "request.timeout.ms": 4000, "socket.connection.setup.timeout.ms": 3000}


def report(figure):
    print(f"{figure}\n", end="", flush=True)


class Rig(Operated):
    """Nodes with their own prefix in the bucket. They are a cluster, or single brokers."""

    def __init__(self, bucket, thalweg, folder, tls):
        super().__init__(thalweg, folder, tls=tls)
        self.proxy, self.loads = StoreProxy(bucket.port), []
        self.store = f"s3://bucket/{self.folder.name}?endpoint=http://127.0.0.1:{self.proxy.port}"
        self.objects_folder = self.folder.parent / "store/bucket" / self.folder.name
        self.common.append(f"store.url={self.store}")
        self.admin_addresses = {node: free_address() for node in self.own}
        for node, address in self.admin_addresses.items():
            self.own[node] += ["admin.enabled=true", f"admin.address={address}"]

    def __exit__(self, *_):
        for load in self.loads:
            load.ending.set()
        super().__exit__()
        self.proxy.close()

    def address(self, node=None):
        return self.addresses[node or max(self.running)][0]

    def single(self, *flags, node=1, **options):
        """Starts a single broker, and waits until it is ready.

        Its log goes through a pipe, so that it does not count among the process's writes.
        """
        command = [self.thalweg, "serve", *self.settings(node), "--set=cluster.enabled=false", *flags]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)
        self.running[node], is_ready = process, threading.Event()

        def copy():
            with process.stdout, open(self.log(node), "ab", buffering=0) as log:
                for line in process.stdout:
                    log.write(line)
                    if b"is ready for Kafka clients" in line:
                        is_ready.set()
        threading.Thread(target=copy, daemon=True).start()
        until(f"broker {node}", lambda: is_ready.is_set() or process.poll() is not None)
        assert is_ready.is_set(), f"broker {node} did not start: {self.log(node).read_text()[-1000:]}"

    def stateless(self, node):
        """Starts a stateless broker that cannot create a file, even as root.

        Its working directory is deleted, and its data directory, home and TMPDIR are below a plain file.
        """
        self.disks, gone = self.folder / "plain-file", self.folder / "gone"
        self.disks.touch()
        gone.mkdir()
        nowhere = dict.fromkeys(["HOME", "TMPDIR"], str(self.disks / "nowhere"))
        directory = os.open(gone, os.O_RDONLY)
        gone.rmdir()
        try:
            self.single("--stateless", node=node, env={**os.environ, **nowhere},
                        cwd=f"/proc/{os.getpid()}/fd/{directory}")
        finally:
            os.close(directory)

    def recover(self):
        """Deletes the data directory of broker 1, and makes a new one from the store."""
        shutil.rmtree(self.data(1))
        config = self.folder / "recover.toml"
        config.write_text("[engine]\nshards = 1\n[engine.wal]\nfile_bytes = 8388608\n")
        self.run("recover", "--from", self.store, f"--config={config}", f"--data-dir={self.data(1)}")

    def load(self, topic, mode, *flags, **settings):
        """Creates a topic, and starts producers on it."""
        self.ask("topic", "create", topic, f"--storage-mode={mode}", f"--partitions={PARTITIONS}", *flags)
        self.loads.append(Load(self, topic, settings))
        return self.loads[-1]

    def produce(self, topic, numbers):
        """The batches are large, because each one waits for the store."""
        assert not (errors := send(self.bootstrap(), topic, numbers, {"batch.size": 900_000})), errors

    def mode(self, topic):
        return self.eventually("topic", "describe", topic)["storage_mode"]

    def commit(self, group, topic, offset):
        with Consumer({**CLIENT, "bootstrap.servers": self.bootstrap(), "group.id": group}) as consumer:
            [done] = consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
        assert not done.error, done.error

    def committed(self, group, topic):
        with Consumer({**CLIENT, "bootstrap.servers": self.bootstrap(), "group.id": group}) as consumer:
            return committed(consumer, [TopicPartition(topic, 0)], TIMEOUT_SECONDS)[0]

    def metric(self, name, mode):
        """The sum of the series `thalweg_storage_NAME` that have this mode."""
        connection = HTTPConnection(*split(self.admin_addresses[max(self.running)]), timeout=TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        values = re.findall(rf'^thalweg_storage_{name}{{[^}}]*mode="{mode}"[^}}]*}} (\S+)', text, re.M)
        assert values, f"there is no metric {name} for {mode}"
        return sum(map(float, values))

    def counter(self, file, name, node=None):
        """A number in a file of the broker's folder in /proc."""
        text = Path(f"/proc/{self.running[node or max(self.running)].pid}/{file}").read_text()
        return int(re.search(rf"^{name}:\s+(\d+)", text, re.M)[1])

    def objects(self, prefix):
        """The objects below a prefix. MinIO keeps each as a folder, whose name is the object's."""
        return {folder for folder, _, files in os.walk(self.objects_folder / prefix) if "xl.meta" in files}


class Load(Producers):
    """Idempotent producers that know every address that a broker may have."""

    def __init__(self, rig, topic, settings):
        self.rig = rig
        super().__init__(",".join(it[0] for it in rig.addresses.values()), topic, {**PRODUCER, **settings})

    def last_offsets(self):
        """By partition, the highest offset that has been acknowledged."""
        return {index: max(offset for one in self.acknowledged for offset in list(one[index].values()))
                for index in range(PARTITIONS)}

    def await_served(self, offsets):
        """Waits until the running leaders return these offsets, and returns that moment."""
        def is_served(index, offset):
            _, partitions = metadata(self.rig.address(), self.topic)
            leader = partitions.get(index, {}).get("leader")
            return leader in self.rig.running and offset in fetch(
                self.rig.address(leader), self.topic, offset, index)[2]
        for index, offset in offsets.items():
            until(f"offset {offset} of {self.topic}-{index}", lambda at=(index, offset): is_served(*at))
        return time.monotonic()

    def check(self):
        """Ends the producers. Each record must be there once, in order, where it was acknowledged.

        Returns the end offsets.
        """
        self.ending.set()
        for thread in self.threads:
            thread.join()
        assert not self.errors.total(), f"{self.topic}: {self.errors}"
        found = read_all(self.rig.bootstrap(), self.topic)
        wrong = compare(self, found)
        assert not any(wrong.values()), f"{self.topic}: {wrong}"
        sent = sum(len(numbers) for one in self.acknowledged for numbers in one)
        assert sum(map(len, found)) == sent, f"{self.topic}: {sum(map(len, found))} records, not {sent}"
        return [len(values) for values in found]


def advance(loads, records=300):
    """Waits until each load has so many more records acknowledged."""
    for load, wanted in [(load, load.count + records) for load in loads]:
        until(f"acknowledgements for {load.topic}", lambda load=load, wanted=wanted: load.count >= wanted)


def check(loads):
    for load in loads:
        load.ending.set()
    return [load.check() for load in loads]
