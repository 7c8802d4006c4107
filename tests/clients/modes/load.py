"""A load for the tests of storage modes, which checks itself."""

import time

from kills import compare
from load import PARTITIONS, Producers, read_all
from protocol.batches import fetch
from rig import until
from wire import metadata

REMOTE_MODES = ["hybrid", "diskless"]


class Load(Producers):
    """Creates a topic, and starts idempotent producers that know every address that a broker may have."""

    def __init__(self, rig, topic, mode, *flags):
        rig.create_with_flags(topic, f"--storage-mode={mode}", f"--partitions={PARTITIONS}", *flags)
        self.rig = rig
        nodes = rig.addresses if rig.is_stateless else rig.running
        super().__init__(",".join(map(rig.address, nodes)), topic)
        rig.cleanup.callback(self.ending.set)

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
