"""A log that this process has open, with its partitions and subscriptions."""

from __future__ import annotations

import json
import weakref
from collections.abc import Mapping
from os import PathLike
from typing import NamedTuple

from . import _native
from ._reader import Reader, Start, to_start
from ._records import Appendable, to_fields
from ._wait import wait, wait_async

Settings = Mapping[str, int | bool | str | None]
#: The flags of the C API.
SMALL, READ_ONLY, SHARE_TAIL = 1, 2, 4


def _to_text(settings: Settings) -> str:
    return " ".join(f"{name}={json.dumps(value)}" for name, value in settings.items())


def open(
    directory: str | PathLike[str],
    *,
    small: bool = False,
    read_only: bool = False,
    share_tail: bool = False,
    settings: Settings | None = None,
) -> Log:
    """Opens a data directory, and creates it if necessary.

    `small` takes a few MiB of memory and disk. `read_only` needs a log that no writer has open.
    `share_tail` lets other processes `attach`.
    """
    flags = (SMALL if small else 0) | (READ_ONLY if read_only else 0) | (SHARE_TAIL if share_tail else 0)
    return Log(_native.Log(directory, flags, _to_text(settings or {})))


class Log:
    """An open data directory. Threads may share it."""

    def __init__(self, native: _native.Log) -> None:
        self._native = native
        weakref.finalize(self, native.close)

    def __enter__(self) -> Log:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Finishes the queued appends and unlocks the directory. A second call does nothing."""
        self._native.close()

    def partition(self, name: str, *, create: bool = False) -> Partition:
        """The partition of that name. With `create`, it need not exist yet."""
        return Partition(self, name, self._native.partition(name, create))

    def partitions(self) -> list[str]:
        """The names of the partitions, in order."""
        return self._native.partitions()

    def delete(self, name: str) -> None:
        """Durably deletes a partition with its records."""
        wait(self._native.delete(name))

    def metrics(self, shard: int = 0) -> dict[str, int]:
        """A shard's counters and latencies."""
        return {name: json.loads(value) for name, value in wait(self._native.metrics(shard))}


class PartitionInfo(NamedTuple):
    """The first offset that is kept, the offset after the last durable record, and the bytes on disk."""

    start_offset: int
    end_offset: int
    bytes: int
    settings: Settings


class Partition:
    """An ordered sequence of records. Threads may share it."""

    def __init__(self, log: Log, name: str, native: _native.Partition) -> None:
        self.log, self.name, self._native = log, name, native

    def append(self, *records: Appendable, expected_offset: int | None = None) -> int:
        """Appends records, all or none, and returns the offset of the first when they are durable.

        Raises ConflictError if that would not be `expected_offset`.
        """
        return wait(self._native.append([*map(to_fields, records)], expected_offset, True))

    async def append_async(self, *records: Appendable, expected_offset: int | None = None) -> int:
        """As `append`. Concurrent appends share their syncs. One that has started cannot be taken back."""
        return await wait_async(self._native.append([*map(to_fields, records)], expected_offset, False))

    def read(self, start: Start = "earliest") -> Reader:
        """Reads to the partition's end."""
        return Reader(self._native.read(to_start(start), False), self.log)

    def tail(self, start: Start = "latest") -> Reader:
        """Reads, and waits for more at the partition's end."""
        return Reader(self._native.read(to_start(start), True), self.log)

    def describe(self) -> PartitionInfo:
        """The partition's offsets, size and settings."""
        start, end, size, settings = wait(self._native.describe())
        return PartitionInfo(start, end, size, {name: json.loads(value) for name, value in settings})

    def configure(self, settings: Settings) -> None:
        """Durably changes some settings, such as `{"retention.bytes_max": 10**9}`."""
        wait(self._native.configure(_to_text(settings)))

    def trim(self, offset: int) -> None:
        """Durably removes the records before `offset`."""
        wait(self._native.trim(offset))

    def subscription(self, name: str) -> Subscription:
        """The subscription of that name. It has no position before its first checkpoint."""
        return Subscription(self, self.log._native.subscription(self._native, name))


class Subscription:
    """A named, durable position in a partition. It does not hold back retention."""

    def __init__(self, partition: Partition, native: _native.Subscription) -> None:
        self.partition, self._native = partition, native

    def _start(self) -> Start:
        return "earliest" if (position := self.position()) is None else position

    def read(self) -> Reader:
        """Reads from the position to the partition's end."""
        return self.partition.read(self._start())

    def tail(self) -> Reader:
        """Reads from the position, and waits for more at the partition's end."""
        return self.partition.tail(self._start())

    def position(self) -> int | None:
        """The next offset to read."""
        return wait(self._native.position())

    def lag(self) -> int:
        """How many offsets lie after the position."""
        return wait(self._native.lag())

    def checkpoint(self, offset: int) -> int:
        """Records that all before `offset` is processed. Returns the position, which it never moves back."""
        return wait(self._native.checkpoint(offset))

    async def checkpoint_async(self, offset: int) -> int:
        """As `checkpoint`."""
        return await wait_async(self._native.checkpoint(offset))

    def seek(self, offset: int) -> None:
        """Sets the position, also to an earlier one."""
        wait(self._native.seek(offset))

    def delete(self) -> None:
        """Removes the position."""
        wait(self._native.delete())
