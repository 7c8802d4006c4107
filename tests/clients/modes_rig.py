"""What the tests of storage modes share: brokers behind a proxy to MinIO, and a load that checks itself."""

import contextlib
import os
import re
import time
from http.client import HTTPConnection
from pathlib import Path

from batches import fetch
from kills import compare
from load import PARTITIONS, Producers, read_all
from network import split
from nodes import TIMEOUT_SECONDS, free_address, until
from operated import Operated
from store_proxy import StoreProxy
from wire import metadata

REMOTE_MODES = ["hybrid", "diskless"]


class Rig(Operated):
    """Nodes with their own prefix in the bucket. They are a cluster, or single brokers.

    Without a bucket their store is a directory, and there is no proxy.
    """

    def __init__(self, bucket, thalweg, folder):
        super().__init__(thalweg, folder)
        self.proxy, self.loads, self.is_stateless = bucket and StoreProxy(bucket.port), [], False
        if bucket:
            self.objects_folder = self.folder.parent / "store/bucket" / self.folder.name
            self.store = f"s3://bucket/{self.folder.name}?endpoint=http://127.0.0.1:{self.proxy.port}"
            self.common.append(f"store.url={self.store}")
        else:
            self.use_directory()
        self.admin_addresses = {node: free_address() for node in self.own}
        for node, address in self.admin_addresses.items():
            self.own[node] += ["admin.enabled=true", f"admin.address={address}"]

    def use_directory(self):
        self.objects_folder = self.folder / "store"
        self.objects_folder.mkdir()
        self.store = f"file://{self.objects_folder}"
        self.common.append(f"store.url={self.store}")

    def prefer_directory(self):
        """Leaves MinIO to --full, because S3 costs much more CPU time. Call it before a broker starts."""
        if self.proxy and not self.is_full:
            self.proxy.close()
            self.proxy = None
            self.common.remove(f"store.url={self.store}")
            self.use_directory()

    def __exit__(self, *_):
        for load in self.loads:
            load.ending.set()
        super().__exit__()
        if self.proxy:
            self.proxy.close()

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
        self.starters[node], self.is_stateless = lambda: self.stateless(node), True

    def load(self, topic, mode, *flags):
        """Creates a topic, and starts producers on it."""
        self.create_with_flags(topic, f"--storage-mode={mode}", f"--partitions={PARTITIONS}", *flags)
        self.loads.append(Load(self, topic))
        return self.loads[-1]

    def mode(self, topic):
        return self.eventually("topic", "describe", topic)["storage_mode"]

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
        found = os.walk(self.objects_folder / prefix)
        if not self.proxy:
            return {f"{folder}/{file}" for folder, _, files in found for file in files}
        return {folder for folder, _, files in found if "xl.meta" in files}


class Load(Producers):
    """Idempotent producers that know every address that a broker may have."""

    def __init__(self, rig, topic):
        self.rig = rig
        nodes = rig.addresses if rig.is_stateless else rig.running
        super().__init__(",".join(map(rig.address, nodes)), topic)

    def last_offsets(self):
        """By partition, the highest offset that has been acknowledged."""
        offsets = {index: [offset for one in self.acknowledged for offset in list(one[index].values())]
                   for index in range(PARTITIONS)}
        return {index: max(some) for index, some in offsets.items() if some}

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
    """Waits until each load has so many more records acknowledged, and has some in every partition."""
    for load, wanted in [(load, load.demand(records)) for load in loads]:
        until(f"acknowledgements for {load.topic}", lambda load=load, wanted=wanted: load.count >= wanted,
              pause_max=0.02)
        until(f"each partition of {load.topic}", lambda load=load: len(load.last_offsets()) == PARTITIONS)


def check(loads):
    for load in loads:
        load.ending.set()
    return [load.check() for load in loads]
