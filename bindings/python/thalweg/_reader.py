"""Readers, in the writer's process or in another."""

from __future__ import annotations

import asyncio
import math
import operator
import time
from datetime import datetime
from os import PathLike
from typing import Literal

from . import _native, _warnings
from ._records import Record
from ._wait import T, poll_async, wait, wait_async
from .errors import InvalidError

Start = int | datetime | Literal["earliest", "latest"]
#: With records at hand no wait suspends, so a reader yields to the event loop this often.
YIELD_SECONDS = 0.002


def to_start(start: Start) -> tuple[str, int]:
    if isinstance(start, datetime):
        return "time", round(start.timestamp() * 1_000_000) // 1000
    if not isinstance(start, str):
        return "offset", operator.index(start)
    if start not in ("earliest", "latest"):
        raise InvalidError(f"cannot start at {start!r}: give an offset, a datetime, 'earliest' or 'latest'")
    return start, 0


class Batch:
    """One or more records as Arrow columns, for pyarrow, polars, pandas or DuckDB. It outlives its log."""

    def __init__(self, native: _native.Batch) -> None:
        self._native = native

    def __len__(self) -> int:
        return len(self._native)

    @property
    def end_offset(self) -> int:
        """The offset after the last record, from which to resume."""
        return self._native.end_offset()

    def __arrow_c_schema__(self) -> object:
        return _native.schema_capsule()

    def __arrow_c_array__(self, requested_schema: object | None = None) -> tuple[object, object]:
        return _native.schema_capsule(), self._native.array_capsule()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        return self._native.stream_capsule()


class Reader:
    """Durable records in offset order, for `for`, `async for` or Arrow. One thread at a time may use it."""

    def __init__(self, native: _native.Reader) -> None:
        self._native, self._yield_at = native, 0.0
        self._reading, self._batches = native.operations()
        self._wait_async = poll_async if native.is_shared else wait_async

    def next(self, timeout: float | None = None) -> Record | None:
        """The next record, or None at the end. Raises TimeoutError after `timeout` seconds."""
        fields = wait(self._reading, math.inf if timeout is None else timeout)
        return None if fields is None else Record._make(fields)

    def next_batch(self, timeout: float | None = None) -> Batch | None:
        """As `next`, for all the records that are at hand, up to about 1 MiB."""
        batch = wait(self._batches, math.inf if timeout is None else timeout)
        return None if batch is None else Batch(batch)

    async def next_batch_async(self) -> Batch | None:
        """As `next_batch`."""
        batch = await self._take_async(self._batches)
        return None if batch is None else Batch(batch)

    def __arrow_c_schema__(self) -> object:
        return _native.schema_capsule()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """The remaining records, for pyarrow, polars, pandas or DuckDB. The reader must have an end."""
        return self._native.stream_capsule()

    def __iter__(self) -> Reader:
        return self

    def __next__(self) -> Record:
        if (record := self.next()) is None:
            raise StopIteration
        return record

    def __aiter__(self) -> Reader:
        return self

    async def __anext__(self) -> Record:
        fields = await self._take_async(self._reading)
        if fields is None:
            raise StopAsyncIteration
        return Record._make(fields)

    async def _take_async(self, operation: _native.Operation[T]) -> T:
        # Before a record is taken, so that a cancellation loses none.
        if time.monotonic() >= self._yield_at:
            await asyncio.sleep(0)
            self._yield_at = time.monotonic() + YIELD_SECONDS
        return await self._wait_async(operation)


class NamedReader(Reader):
    """A reader that resumes where it last called `store`. It has its name until it is closed."""

    def __enter__(self) -> NamedReader:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def store(self, offset: int) -> None:
        """Records that all before `offset` is processed. It is cheap enough to follow each record.

        The position survives `kill -9` at once, and a power cut after the next sync. The reader syncs every
        100 ms while it is read from, and when it is closed.
        """
        if offset < 0:
            raise InvalidError(f"{offset} is not an offset")
        self._native.store(offset)

    def sync(self) -> None:
        """Waits until the stored position survives a power cut."""
        self._native.sync()

    def stored(self) -> int:
        """The offset at which the next reader of this name would start."""
        return self._native.stored()

    def close(self) -> None:
        """Syncs the position and releases the name. A second call does nothing."""
        self._native.close()


def open_reader(
    directory: str | PathLike[str], partition: str, start: Start = "earliest", *, follow: bool = True
) -> Reader:
    """Reads a log from any process, without a lock, whether its writer runs, stops or restarts.

    Without `follow`, it ends at the partition's present end.
    """
    _warnings.forward()
    return Reader(_native.open_reader(directory, partition, to_start(start), follow, ends_with_writer=False))


def open_named_reader(
    directory: str | PathLike[str],
    partition: str,
    positions: str | PathLike[str],
    name: str,
    start: Start = "earliest",
    *,
    follow: bool = True,
    reset: bool = False,
) -> NamedReader:
    """As `open_reader`, at the position that the directory `positions` has for `name`.

    A new name begins at `start`, and with `reset` so does any other. Raises LockedError if another reader has
    the name, ConflictError if the log or the partition was replaced or restored, and OutOfRangeError if
    records after the position were trimmed.
    """
    _warnings.forward()
    place = (positions, name)
    native = _native.open_named_reader(directory, partition, place, to_start(start), follow, reset)
    return NamedReader(native)


def attach(
    directory: str | PathLike[str], partition: str, start: Start = "earliest", *, follow: bool = True
) -> Reader:
    """As `open_reader`, for one run of a writer that shares its tail. ClosedError follows its last record."""
    _warnings.forward()
    return Reader(_native.open_reader(directory, partition, to_start(start), follow, ends_with_writer=True))
