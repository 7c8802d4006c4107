"""A log that this process has open, with its partitions and subscriptions."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from os import PathLike
from typing import Any, Literal, NamedTuple

from . import _native, _warnings, _workers
from ._appender import Appender
from ._native import Mark
from ._paths import to_path
from ._reader import Reader, Start, to_end, to_place
from ._records import Appendable, Record, to_batch, to_fields, to_record
from ._resumed import Resumed
from ._wait import finish, finish_async, gevent_hub, wait, wait_async
from .errors import Error, InvalidError

Settings = Mapping[str, int | bool | str | list[int] | None]
#: The flags of the C API.
SMALL, READ_ONLY, SHARE_TAIL, SHARED, GUEST = 1, 2, 4, 8, 16


@functools.cache
def _json() -> Any:
    # At the top, it would slow down the module's import.
    import json

    return json


def _to_text(settings: Settings) -> str:
    pairs = ((name, _json().dumps(it, separators=(",", ":"))) for name, it in settings.items())
    # Spaces separate the settings, and a store's path may have some.
    return " ".join(name + "=" + value.replace(" ", r"\u0020") for name, value in pairs)


def _from_json(text: str) -> dict[str, Any]:
    fields: dict[str, Any] = _json().loads(text)
    return fields


def _natural(number: int, meaning: str) -> int:
    if (number := operator.index(number)) < 0:
        raise InvalidError(f"{number} is not {meaning}")
    return number


def _close_timeout(seconds: float | None) -> float | None:
    if seconds is not None and not seconds >= 0:
        raise InvalidError(f"{seconds} is not a timeout")
    return seconds


def _exit_timeout(exception: tuple[object, ...]) -> float | None:
    """After Ctrl-C, `sys.exit` or a cancellation, the user waits for the program to end."""
    is_exit = any(isinstance(it, BaseException) and not isinstance(it, Exception) for it in exception)
    return _native.EXIT_SECONDS if is_exit else None


def _opening(
    directory: str | PathLike[str],
    store: str | PathLike[str] | None,
    recover: bool,
    small: bool,
    read_only: bool,
    share_tail: bool,
    shared: bool | str,
    settings: Settings | None,
) -> _native.Operation[_native.Log]:
    # Now, because a destructor at the interpreter's exit can import nothing.
    _json()
    _workers.close_logs_at_exit()
    if store is not None:
        # JSON would hide that a path is not valid UTF-8.
        settings = {**(settings or {}), "store": to_path(store).encode().decode()}
    if recover:
        settings = {**(settings or {}), "recover": True}
    flags = (SMALL if small else 0) | (READ_ONLY if read_only else 0) | (SHARE_TAIL if share_tail else 0)
    if shared not in (False, True, "guest"):
        raise InvalidError(f"shared must be True, False or 'guest', not {shared!r}")
    flags |= GUEST if shared == "guest" else SHARED if shared else 0
    return _native.open(to_path(directory), flags, _to_text(settings) if settings else "")


def open(
    directory: str | PathLike[str],
    *,
    store: str | PathLike[str] | None = None,
    recover: bool = False,
    small: bool = False,
    read_only: bool = False,
    share_tail: bool = False,
    shared: bool | Literal["guest"] = False,
    settings: Settings | None = None,
) -> Log:
    """Opens a data directory, and creates it if necessary.

    `small` takes a few MiB of memory and disk. `read_only` needs no settings and takes no lock, so a writer
    may run, stop or start meanwhile. `share_tail` gets new records to readers in other processes sooner.

    With `shared`, several processes can write. The first owns the log and serves the others, its guests, of
    which one takes over when it ends. Only the owner can have appenders. A process with `shared="guest"`
    never owns the log, and waits for one that does.

    `store` is a directory, or a URL such as `s3://bucket/prefix`, to which the log uploads its partitions.
    The log remembers it for later openings, and for its readers. `settings` then also takes those of `tier`.
    With `recover`, an empty directory resumes the log that is in the store, and takes the store over. It
    raises UnavailableError if it cannot see the store. A directory that has a log opens as usual.
    """
    try:
        opening = _opening(directory, store, recover, small, read_only, share_tail, shared, settings)
        return Log(finish(opening))
    finally:
        _warnings.forward()


async def open_async(
    directory: str | PathLike[str],
    *,
    store: str | PathLike[str] | None = None,
    recover: bool = False,
    small: bool = False,
    read_only: bool = False,
    share_tail: bool = False,
    shared: bool | Literal["guest"] = False,
    settings: Settings | None = None,
) -> Log:
    """As `open`."""
    try:
        opening = _opening(directory, store, recover, small, read_only, share_tail, shared, settings)
        return Log(await finish_async(opening))
    finally:
        _warnings.forward()


def open_archive(store: str | PathLike[str]) -> Log:
    """Opens the records that a log has uploaded to `store` as a read-only log, on any machine."""
    _json()
    _warnings.forward()
    return Log(finish(_native.open_archive(to_path(store))))


class Position(NamedTuple):
    """A named reader has processed everything before `offset`, and `lag` offsets follow.

    `partition` is None if the position does not hold for this log: it is another log's, its partition was
    deleted, or the log has lost records before it.
    """

    reader: str
    partition: str | None
    offset: int
    lag: int


def positions(directory: str | PathLike[str], positions: str | PathLike[str]) -> list[Position]:
    """Lists the named readers' positions in the directory `positions`, from any process, and while they run.

    Each survives a power cut by now, so the records before it can be trimmed.
    """
    return list(map(Position._make, wait(_native.positions(to_path(directory), to_path(positions)))))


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


def _report(fields: list[int], progress: Callable[[BackupProgress], object] | None) -> None:
    if progress is not None and (now := BackupProgress._make(fields)).total_bytes:
        progress(now)


def _follow(
    transfer: _native.Transfer,
    totals: _native.Operation[list[int]],
    progress: Callable[[BackupProgress], object] | None,
) -> BackupProgress:
    """Reports the progress of a backup or a restore until it ends."""
    try:
        while (fields := wait(transfer.next_report())) is not None:
            _report(fields, progress)
    except BaseException:
        transfer.cancel()
        # It removes what it has written, so that the caller can try again at once.
        with suppress(Error):
            wait(totals)
        raise
    return BackupProgress._make(wait(totals))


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
    return _follow(*_native.restore(to_path(backup), to_path(directory)), progress)


class Log:
    """An open data directory. Threads may share it."""

    def __init__(self, native: _native.Log) -> None:
        self._native = native

    @property
    def is_guest(self) -> bool:
        """Whether another process owns this shared log. Once it is false, it stays so."""
        return self._native.is_guest()

    def __enter__(self) -> Log:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close(_exit_timeout(exception))

    async def __aenter__(self) -> Log:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close_async(_exit_timeout(exception))

    def close(self, timeout: float | None = None) -> None:
        """Stops appends, stores and uploads the earlier ones, and finishes the maintenance that is due.

        `timeout` limits maintenance and uploads, in seconds. Without it, maintenance gets 10 s, or longer for
        a rewrite that began within a minute of the opening, and uploads go on while they make progress.

        A second call does nothing. A close that is interrupted goes on, and the next call waits for it.
        UnavailableError and NotOwnerError mean that all records are on disk, but the object store lacks some.
        """
        try:
            if (closing := self._native.close(_close_timeout(timeout))) is not None:
                finish(closing)
        finally:
            _warnings.forward()

    async def close_async(self, timeout: float | None = None) -> None:
        """As `close`."""
        try:
            if (closing := self._native.close(_close_timeout(timeout))) is not None:
                await finish_async(closing)
        finally:
            _warnings.forward()

    def partition(self, name: str, *, create: bool = False, settings: Settings | None = None) -> Partition:
        """The partition of that name. With `create`, it need not exist yet.

        A new partition gets `settings`. An existing one takes each value that differs from the one that the
        program last stated, and keeps the omitted settings. `"shard"` chooses the shard of a new partition.

        In a log with a store, a new partition is `tiered` unless it opts out, and must state `tiered` if it
        states a `retention`. So must a first `retention` for an existing one, unless `tiered` was stated
        before.
        """
        if not settings:
            return Partition(self, name, finish(self._native.partition(name, create)))
        if not create:
            raise InvalidError("settings need create=True: to change those of a partition, call configure")
        return Partition(self, name, finish(self._native.create(name, _to_text(settings))))

    def partitions(self) -> list[str]:
        """The names of the partitions, in order."""
        return wait(self._native.partitions())

    def append_atomic(
        self,
        batches: Mapping[Partition, Appendable | Sequence[Appendable]],
        *,
        expected_offsets: Mapping[Partition, int] | None = None,
    ) -> dict[Partition, int]:
        """Appends a record or a list of records to each partition. All are stored or none, even in a crash.

        Returns each partition's first new offset when they are durable. Raises ConflictError if one of those
        would differ from `expected_offsets`.
        """
        appending = self._append_atomic(batches, expected_offsets or {}, gevent_hub() is None)
        return dict(zip([*batches], finish(appending), strict=True))

    async def append_atomic_async(
        self,
        batches: Mapping[Partition, Appendable | Sequence[Appendable]],
        *,
        expected_offsets: Mapping[Partition, int] | None = None,
    ) -> dict[Partition, int]:
        """As `append_atomic`. One that has started cannot be taken back."""
        appending = self._append_atomic(batches, expected_offsets or {}, False)
        return dict(zip([*batches], await finish_async(appending), strict=True))

    def _append_atomic(
        self,
        batches: Mapping[Partition, Appendable | Sequence[Appendable]],
        expected_offsets: Mapping[Partition, int],
        blocks: bool,
    ) -> _native.Operation[list[int]]:
        for partition in *batches, *expected_offsets:
            if not isinstance(partition, Partition):
                raise TypeError(f"the keys are partitions, not {type(partition).__name__}")
            if partition.log is not self:
                raise InvalidError(f"the partition {partition.name!r} belongs to another log")
        # By name, because each lookup of a partition makes a new object.
        expected = {partition.name: offset for partition, offset in expected_offsets.items()}
        parts = [(it._native, expected.pop(it.name, None), to_batch(batch)) for it, batch in batches.items()]
        if expected:
            raise InvalidError(f"the partition {min(expected)!r} has an expected offset, but no records")
        return self._native.append_atomic(parts, blocks)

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
        return _follow(*self._native.backup(to_path(directory)), progress)

    async def backup_async(
        self, directory: str | PathLike[str], *, progress: Callable[[BackupProgress], object] | None = None
    ) -> BackupProgress:
        """As `backup`. Cancelling the task cancels the backup."""
        transfer, totals = self._native.backup(to_path(directory))
        try:
            while (fields := await wait_async(transfer.next_report())) is not None:
                _report(fields, progress)
        finally:
            transfer.cancel()
        return BackupProgress._make(await wait_async(totals))

    def prepare(self) -> None:
        """Makes the first appends as fast as later ones. Call it after each opening.

        It writes the WAL files that a steady load uses, and faults in the cache. After `FullError` or
        `StorageError`, the log works as before. It does nothing for a read-only log.
        """
        wait(self._native.prepare())

    async def prepare_async(self) -> None:
        """As `prepare`."""
        await wait_async(self._native.prepare())

    def erase(self, compact: bool = False, *, keep_tombstones: bool = False) -> Erased:
        """Waits until trimmed, deleted, expired and compacted records have left the files and the store.

        `compact` first compacts the compacted partitions, regardless of `compact_lag_ms`. It also drops their
        tombstones regardless of their age, unless you `keep_tombstones` for readers that have not seen them.
        It raises `FullError` on a full disk, and `UnavailableError` if the store fails; call it again then.
        """
        return Erased._make(wait(self._native.erase(compact, keep_tombstones)))

    async def erase_async(self, compact: bool = False, *, keep_tombstones: bool = False) -> Erased:
        """As `erase`. Cancelling the task does not stop the erasure."""
        return Erased._make(await wait_async(self._native.erase(compact, keep_tombstones)))

    def upload(self) -> None:
        """Uploads the tiered partitions now, with their settings and subscriptions, and waits for that.

        It raises UnavailableError if the store refuses, or if no byte has moved for 10 s.
        """
        wait(self._native.upload())

    async def upload_async(self) -> None:
        """As `upload`."""
        await wait_async(self._native.upload())

    def maintain_store(self) -> None:
        """Applies `store_retention`, deletions and compaction to the store now, and waits for that.

        Otherwise this happens every `tier.check_interval_ms`, or at a close if the program ends sooner.
        """
        wait(self._native.maintain_store())

    def take_over_store(self, *, accept_loss: bool = False) -> list[LostRange]:
        """Makes this directory the owner of its store. The previous owner can no longer upload.

        The store decides the partitions, their settings and their starts, and the directory adds the records
        after the store's end. If that would drop records which only the disk has, it raises NotOwnerError and
        names them, unless you `accept_loss`. Returns the ranges that are lost. Look partitions and
        subscriptions up again afterwards: an old object may raise NotFoundError.
        """
        return [*map(LostRange._make, wait(self._native.take_over_store(accept_loss)))]

    async def take_over_store_async(self, *, accept_loss: bool = False) -> list[LostRange]:
        """As `take_over_store`. Cancelling the task does not stop the takeover."""
        return [*map(LostRange._make, await wait_async(self._native.take_over_store(accept_loss)))]

    def give_up_store(self) -> list[LostRange]:
        """Goes on without the store, and sends it no request. Returns the ranges that are only in the store.

        The partitions become local, with their `store_retention` as their `retention`. This is final: later
        openings ignore this store. One with the URL of an empty store makes the partitions tiered again.
        """
        return [*map(LostRange._make, wait(self._native.give_up_store()))]

    async def give_up_store_async(self) -> list[LostRange]:
        """As `give_up_store`. Cancelling the task does not stop it."""
        return [*map(LostRange._make, await wait_async(self._native.give_up_store()))]

    def store_status(self) -> dict[str, Any]:
        """The uploads' state, such as `backlog_bytes` and `is_owner`. It sends no request.

        `last_failure` says why uploads wait, or is None.
        """
        return _from_json(wait(self._native.store_status()))

    def cores(self) -> list[int]:
        """The core of each shard; empty if they are not pinned. The setting `cores` chooses them."""
        return self._native.cores()

    def metrics(self, shard: int = 0) -> dict[str, int]:
        """A shard's counters and latencies."""
        return _from_json(wait(self._native.metrics(shard)))


class Erased(NamedTuple):
    """The bytes that `erase` has rewritten on disk, and the kinds of copy that may remain."""

    rewritten_bytes: int
    remains: list[str]


class LostRange(NamedTuple):
    """The lost offsets of a partition, from `start` up to but excluding `end`."""

    partition: str
    start: int
    end: int


class PartitionInfo(NamedTuple):
    """The first offset that is kept, the offset after the last durable record, and the bytes on disk."""

    start_offset: int
    end_offset: int
    bytes: int
    settings: Settings


class SizeInfo(NamedTuple):
    """A partition's bytes on disk and in the object store, each after and before compression."""

    bytes: int
    unpacked_bytes: int
    store_bytes: int
    store_unpacked_bytes: int


class StoreInfo(NamedTuple):
    """The first offset on disk, the offset after the last uploaded record or 0, and the uploaded bytes."""

    local_start: int
    uploaded_end: int
    bytes: int


class Partition:
    """An ordered sequence of records. Threads may share it."""

    def __init__(self, log: Log, name: str, native: _native.Partition) -> None:
        self.log, self.name, self._native = log, name, native

    def append(self, *records: Appendable, expected_offset: int | None = None) -> int:
        """Appends records, all or none, and returns the offset of the first when they are durable.

        Raises ConflictError if that would not be `expected_offset`.
        """
        # A commit on this thread would stop the other greenlets, and keep them from sharing its sync.
        fields, blocks = [*map(to_fields, records)], gevent_hub() is None
        return finish(self._native.append(fields, expected_offset, blocks))

    async def append_async(self, *records: Appendable, expected_offset: int | None = None) -> int:
        """As `append`. Concurrent appends share their syncs. One that has started cannot be taken back."""
        fields = [*map(to_fields, records)]
        return await finish_async(self._native.append(fields, expected_offset, False))

    def appender(self, buffer_bytes: int | None = None) -> Appender:
        """Opens the partition's only writer. Until it is closed, other appends raise LockedError.

        It waits for earlier appends. The buffer has from 4 KiB to 1 GiB, rounded up to a power of two, and
        is resident from the start. The default is 4 MiB, and less in a small log or under a memory limit. A
        record may take half of it.
        """
        return Appender(finish(self._native.appender(buffer_bytes)))

    async def appender_async(self, buffer_bytes: int | None = None) -> Appender:
        """As `appender`."""
        return Appender(await finish_async(self._native.appender(buffer_bytes)))

    def flush(self, since: Mark | None = None) -> int:
        """Waits until the appends that have started are durable, and returns the offset after them.

        It covers those since a mark, by default the opening. If one was refused and its caller has not seen
        that, this mark raises LostError permanently. `resume` gives a new one.
        """
        return wait(self._native.flush(since))

    async def flush_async(self, since: Mark | None = None) -> int:
        """As `flush`."""
        return await wait_async(self._native.flush(since))

    def mark(self) -> Mark:
        """A mark for the appends from now on, to pass to `flush`. It does not wait, and accepts no loss."""
        return self._native.mark()

    def resume(self) -> Resumed:
        """Goes on after a LostError, so that appends and `close` succeed again. It waits as `flush` does."""
        return Resumed(*wait(self._native.resume()))

    async def resume_async(self) -> Resumed:
        """As `resume`."""
        return Resumed(*await wait_async(self._native.resume()))

    def read(
        self, start: Start | None = None, *, until: Start | None = None, reverse: bool = False
    ) -> Reader:
        """Reads from `start`, by default the earliest record, and ends before `until` or at the end.

        If `until` is a datetime, it returns exactly the records in that range of times. Otherwise a datetime
        stands for the first record with that time or a later one. A date is its local midnight. With
        `reverse`, it reads newest first: from below `start`, by default the end, down to and including
        `until`.
        """
        if start is None:
            start = "latest" if reverse else "earliest"
        return Reader(wait(self._native.read(to_place(start), to_end(until), False, reverse)))

    def tail(self, start: Start = "latest", *, until: Start | None = None) -> Reader:
        """Reads, and waits for more up to the offset `until`. With a datetime for that, it does not wait."""
        return Reader(wait(self._native.read(to_place(start), to_end(until), True, False)))

    def get(self, offset: int) -> Record | None:
        """The durable record at `offset`. None if it was trimmed, compacted away or not written yet."""
        fields = wait(self._native.get(_natural(offset, "an offset")))
        return None if fields is None else to_record(fields)

    async def get_async(self, offset: int) -> Record | None:
        """As `get`."""
        fields = await wait_async(self._native.get(_natural(offset, "an offset")))
        return None if fields is None else to_record(fields)

    def last(self, count: int) -> list[Record]:
        """The last `count` durable records, oldest first; fewer if the partition has no more."""
        return [*map(to_record, wait(self._native.last(_natural(count, "a count"))))]

    async def last_async(self, count: int) -> list[Record]:
        """As `last`."""
        return [*map(to_record, await wait_async(self._native.last(_natural(count, "a count"))))]

    def __arrow_c_schema__(self) -> object:
        return _native.schema_capsule()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """All records, for pyarrow, polars, pandas or DuckDB. Each call starts at the earliest."""
        return self.read().__arrow_c_stream__(requested_schema)

    def describe(self) -> PartitionInfo:
        """The partition's offsets, size and settings."""
        start, end, size, settings = wait(self._native.describe())
        return PartitionInfo(start, end, size, _from_json(settings))

    def describe_size(self) -> SizeInfo:
        """The partition's size after and before compression."""
        return SizeInfo._make(wait(self._native.describe_size()))

    def describe_store(self) -> StoreInfo:
        """Which of the partition's records are on disk, and which in the object store."""
        return StoreInfo._make(wait(self._native.describe_store()))

    def configure(self, settings: Settings) -> None:
        """Durably changes some settings, such as `{"retention.bytes_max": 10**9}`."""
        wait(self._native.configure(_to_text(settings)))

    def trim(self, offset: int) -> None:
        """Durably removes the records before `offset`."""
        wait(self._native.trim(offset))

    def subscription(self, name: str) -> Subscription:
        """The subscription of that name. It has no position before its first checkpoint."""
        return Subscription(self, finish(self._native.subscription(name)))


class Subscription:
    """A named, durable position in a partition. It does not hold back retention."""

    def __init__(self, partition: Partition, native: _native.Subscription) -> None:
        self.partition, self._native = partition, native

    def read(self, *, until: int | None = None) -> Reader:
        """Reads from the position, and ends before the offset `until` or at the partition's end.

        Raises OutOfRangeError if compaction has dropped a tombstone after the position.
        """
        return Reader(wait(self._native.read(to_end(until), False)))

    def tail(self, *, until: int | None = None) -> Reader:
        """As `read`, but it waits for more at the partition's end."""
        return Reader(wait(self._native.read(to_end(until), True)))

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
