"""Readers, in the writer's process or in another."""

from __future__ import annotations

import operator
import sys
import time
import warnings
from collections.abc import Callable
from datetime import date, datetime
from os import PathLike
from typing import Literal, TypeVar

from . import _native, _warnings
from ._paths import to_path
from ._records import Record, to_record
from ._wait import T, finish, wait, wait_async
from .errors import InvalidError

Start = int | datetime | date | Literal["earliest", "latest"]
#: With records at hand no wait suspends, so a reader yields to the event loop this often.
YIELD_SECONDS = 0.002
#: An end this close to the present time in milliseconds is hardly meant as an offset.
TEN_YEARS_MS = 3653 * 86_400_000

AnyReader = TypeVar("AnyReader", bound="BaseReader")


def to_place(place: Start) -> tuple[str, int]:
    if isinstance(place, date) and not isinstance(place, datetime):
        place = datetime(place.year, place.month, place.day)
    if isinstance(place, datetime):
        return "time", round(place.timestamp() * 1_000_000) // 1000
    if not isinstance(place, str):
        return "offset", operator.index(place)
    if place not in ("earliest", "latest"):
        raise InvalidError(f"expected an offset, a datetime, 'earliest' or 'latest', not {place!r}")
    return place, 0


def to_end(until: Start | None) -> tuple[str, int] | None:
    if isinstance(until, int) and abs(until - time.time() * 1000) < TEN_YEARS_MS:
        warnings.warn(f"until={until} is an offset; to end at a time, pass a datetime", stacklevel=3)
    return None if until is None else to_place(until)


class Batch:
    """One or more records as Arrow columns, for pyarrow, polars, pandas or DuckDB. It outlives its log."""

    def __init__(self, native: _native.Batch) -> None:
        self._native = native

    def __len__(self) -> int:
        return len(self._native)

    @property
    def end_offset(self) -> int:
        """The offset from which to resume: after the last record, or with `reverse` that record's own."""
        return self._native.end_offset()

    def __arrow_c_schema__(self) -> object:
        return _native.schema_capsule()

    def __arrow_c_array__(self, requested_schema: object | None = None) -> tuple[object, object]:
        return _native.schema_capsule(), self._native.array_capsule()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        return self._native.stream_capsule()


class BaseReader:
    """What all readers share: closing, and taking turns with an event loop's other tasks."""

    def __init__(self, close: Callable[[], _native.Operation[object] | None]) -> None:
        self._close, self._yield_at = close, 0.0

    def __enter__(self: AnyReader) -> AnyReader:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    async def __aenter__(self: AnyReader) -> AnyReader:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close_async()

    def close(self) -> None:
        """Frees the reader, whose calls then raise ClosedError. A second call does nothing.

        A named reader syncs its position and releases its name.
        """
        if (closing := self._close()) is not None:
            wait(closing)

    async def close_async(self) -> None:
        """As `close`."""
        if (closing := self._close()) is not None:
            await wait_async(closing)

    async def _take_async(self, operation: _native.Operation[T]) -> T:
        # Before a record is taken, so that a cancellation loses none.
        if time.monotonic() >= self._yield_at:
            await sys.modules["asyncio"].sleep(0)
            self._yield_at = time.monotonic() + YIELD_SECONDS
        return await wait_async(operation)


class Reader(BaseReader):
    """Durable records in order, for `for`, `async for` or Arrow. One thread at a time may use it."""

    def __init__(self, native: _native.Reader) -> None:
        super().__init__(native.close)
        self._native, self._reading = native, native.reading(False)
        self._batches: _native.Operation[_native.Batch | None] | None = None

    def next(self, timeout: float | None = None) -> Record | None:
        """The next record, or None at the end. Raises TimeoutError after `timeout` seconds."""
        fields = wait(self._reading, timeout)
        return None if fields is None else to_record(fields)

    def try_next(self) -> Record | None:
        """The next record, or None if there is none yet. It waits for the disk, but not for an append."""
        return self.next() if wait(self._native.has_next()) else None

    def seek(self, start: Start) -> None:
        """Moves a forward reader, and keeps its end. It goes on after an error."""
        finish(self._native.seek(to_place(start)))

    def next_batch(self, timeout: float | None = None) -> Batch | None:
        """As `next`, for all the records that are at hand, up to about 1 MiB."""
        batch = wait(self._reading_batches(), timeout)
        return None if batch is None else Batch(batch)

    async def next_batch_async(self) -> Batch | None:
        """As `next_batch`."""
        batch = await self._take_async(self._reading_batches())
        return None if batch is None else Batch(batch)

    def _reading_batches(self) -> _native.Operation[_native.Batch | None]:
        self._batches = self._batches or self._native.reading(True)
        return self._batches

    def __arrow_c_schema__(self) -> object:
        return _native.schema_capsule()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """The remaining records, for pyarrow, polars, pandas or DuckDB. The reader must have an end.

        A second scan begins at the reader's start again. It fails if the reader stores its position, or was
        used before its first scan.
        """
        return self._native.stream_capsule()

    def __iter__(self) -> Reader:
        return self

    def __next__(self) -> Record:
        if (fields := wait(self._reading)) is None:
            raise StopIteration
        return to_record(fields)

    def __aiter__(self) -> Reader:
        return self

    async def __anext__(self) -> Record:
        fields = await self._take_async(self._reading)
        if fields is None:
            raise StopAsyncIteration
        return to_record(fields)


class NamedReader(Reader):
    """A reader that resumes where it last called `store`. It has its name until it is closed."""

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
        wait(self._native.sync())

    def stored(self) -> int:
        """The offset at which the next reader of this name would start."""
        return self._native.stored()


def open_reader(
    directory: str | PathLike[str],
    partition: str,
    start: Start = "earliest",
    *,
    until: Start | None = None,
    follow: bool = True,
) -> Reader:
    """Reads a log from any process, without a lock, whether its writer runs, stops or restarts.

    It ends before `until`, and without `follow` also at the partition's present end.
    """
    _warnings.forward()
    path, end = to_path(directory), to_end(until)
    return Reader(finish(_native.open_reader(path, partition, to_place(start), end, follow, False)))


def open_named_reader(
    directory: str | PathLike[str],
    partition: str,
    positions: str | PathLike[str],
    name: str,
    start: Start = "earliest",
    *,
    until: int | None = None,
    follow: bool = True,
    reset: bool = False,
) -> NamedReader:
    """As `open_reader`, at the position that the directory `positions` has for `name`.

    A new name begins at `start`, and with `reset` so does any other. Raises LockedError if another reader has
    the name, ConflictError if the log or the partition was replaced or has lost records before the
    position, and OutOfRangeError if records or tombstones after it are gone.
    """
    _warnings.forward()
    path, place, end = to_path(directory), (to_path(positions), name), to_end(until)
    opening = _native.open_named_reader(path, partition, place, to_place(start), end, follow, reset)
    return NamedReader(finish(opening))


def attach(
    directory: str | PathLike[str],
    partition: str,
    start: Start = "earliest",
    *,
    until: Start | None = None,
    follow: bool = True,
) -> Reader:
    """As `open_reader`, for one run of a writer that shares its tail. ClosedError follows its last record."""
    _warnings.forward()
    opening = _native.open_reader(to_path(directory), partition, to_place(start), to_end(until), follow, True)
    return Reader(finish(opening))
