"""A log that this process has open, with its partitions and subscriptions."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from os import PathLike
from typing import NamedTuple

from . import _native, _warnings
from ._callers import current_caller, keeps_caller
from ._reader import Reader, Start, to_start
from ._records import Appendable, to_fields
from ._wait import wait, wait_async

Settings = Mapping[str, int | bool | str | list[int] | None]
#: The flags of the C API.
SMALL, READ_ONLY, SHARE_TAIL = 1, 2, 4


def _to_text(settings: Settings) -> str:
    return " ".join(f"{name}={json.dumps(value, separators=(',', ':'))}" for name, value in settings.items())


def open(
    directory: str | PathLike[str],
    *,
    small: bool = False,
    read_only: bool = False,
    share_tail: bool = False,
    settings: Settings | None = None,
) -> Log:
    """Opens a data directory, and creates it if necessary.

    `small` takes a few MiB of memory and disk. `read_only` needs no settings and takes no lock, so a writer
    may run, stop or start meanwhile. `share_tail` gets new records to readers in other processes sooner.
    """
    flags = (SMALL if small else 0) | (READ_ONLY if read_only else 0) | (SHARE_TAIL if share_tail else 0)
    try:
        return Log(_native.Log(directory, flags, _to_text(settings or {})))
    finally:
        _warnings.forward()


class BackupProgress(NamedTuple):
    """A backup's size, and how much of it was written, hard-linked, or kept from the previous backup."""

    total_bytes: int
    copied_bytes: int
    linked_bytes: int
    reused_bytes: int

    @property
    def done_bytes(self) -> int:
        """It reaches `total_bytes`."""
        return self.copied_bytes + self.linked_bytes + self.reused_bytes


def _reporter(progress: Callable[[BackupProgress], object] | None) -> Callable[[list[int]], None]:
    def report(fields: list[int]) -> None:
        if progress is not None and (now := BackupProgress._make(fields)).total_bytes:
            progress(now)

    return report


def restore(
    backup: str | PathLike[str],
    directory: str | PathLike[str],
    *,
    progress: Callable[[BackupProgress], object] | None = None,
) -> BackupProgress:
    """Copies a backup to `directory`, checks every checksum of the copy, and makes it durable.

    `directory` must be absent or empty. After a crash it does not open until the call is repeated. A corrupt
    backup raises `StorageError`. `progress` works as that of `Log.backup`.
    """
    return BackupProgress._make(_native.restore(backup, directory, _reporter(progress)))


class Log:
    """An open data directory. Threads may share it."""

    def __init__(self, native: _native.Log) -> None:
        self._native = native

    def __enter__(self) -> Log:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Finishes the queued appends and unlocks the directory. A second call does nothing."""
        try:
            self._native.close()
        finally:
            _warnings.forward()

    def partition(self, name: str, *, create: bool = False) -> Partition:
        """The partition of that name. With `create`, it need not exist yet."""
        return Partition(self, name, self._native.partition(name, create))

    def partitions(self) -> list[str]:
        """The names of the partitions, in order."""
        return self._native.partitions()

    def delete(self, name: str) -> None:
        """Durably deletes a partition with its records."""
        wait(self._native.delete(name))

    def backup(
        self, directory: str | PathLike[str], *, progress: Callable[[BackupProgress], object] | None = None
    ) -> BackupProgress:
        """Backs the log up while appends continue, and returns the totals when the backup is durable.

        `directory` must be absent, empty or an earlier backup of this log, which stays intact until the new
        one is complete. Once the size is known, `progress` runs on this thread every 50 ms, and at the end.
        An exception from it cancels the backup, and so does Ctrl-C.
        """
        return BackupProgress._make(self._native.backup(directory, _reporter(progress)))

    def prepare(self) -> None:
        """Makes the first appends as fast as later ones. Call it after each opening.

        It writes the WAL files that a steady load uses, and faults in the cache. After `FullError` or
        `StorageError`, the log works as before. It does nothing for a read-only log.
        """
        wait(self._native.prepare())

    async def prepare_async(self) -> None:
        """As `prepare`."""
        await wait_async(self._native.prepare())

    def cores(self) -> list[int]:
        """The core of each shard; empty if they are not pinned. The setting `cores` chooses them."""
        return self._native.cores()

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
        appending = self._native.append([*map(to_fields, records)], expected_offset, True, current_caller())
        try:
            return wait(appending)
        finally:
            appending.discard()

    @keeps_caller
    async def append_async(self, *records: Appendable, expected_offset: int | None = None) -> int:
        """As `append`. Concurrent appends share their syncs. One that has started cannot be taken back."""
        appending = self._native.append([*map(to_fields, records)], expected_offset, False, current_caller())
        try:
            return await wait_async(appending)
        finally:
            appending.discard()

    def flush(self) -> int:
        """Waits until the appends that have started are durable, and returns the offset after them.

        If one was refused and its caller has not seen that, it raises LostError until you call `resume`.
        """
        return wait(self._native.flush(current_caller()))

    @keeps_caller
    async def flush_async(self) -> int:
        """As `flush`."""
        return await wait_async(self._native.flush(current_caller()))

    def resume(self) -> int:
        """Goes on after a LostError. Returns the offset after the earlier appends that were stored.

        It counts only for the calling task or thread.
        """
        return wait(self._native.resume(current_caller()))

    @keeps_caller
    async def resume_async(self) -> int:
        """As `resume`."""
        return await wait_async(self._native.resume(current_caller()))

    def read(self, start: Start = "earliest") -> Reader:
        """Reads to the partition's end."""
        return Reader(self._native.read(to_start(start), False))

    def tail(self, start: Start = "latest") -> Reader:
        """Reads, and waits for more at the partition's end."""
        return Reader(self._native.read(to_start(start), True))

    def __arrow_c_schema__(self) -> object:
        return _native.schema_capsule()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """All records, for pyarrow, polars, pandas or DuckDB. Each call starts at the earliest."""
        return self.read().__arrow_c_stream__(requested_schema)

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
        return Subscription(self, self._native.subscription(name))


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
