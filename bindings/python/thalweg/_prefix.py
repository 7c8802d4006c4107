"""One reader for all partitions whose names begin with a prefix."""

from __future__ import annotations

from os import PathLike
from typing import Any, NamedTuple

from . import _native, _warnings
from ._paths import to_path
from ._reader import BaseReader, Start, to_place
from ._records import Record, to_record
from ._wait import finish, wait


class PrefixEvent(NamedTuple):
    """The next records of a partition, or its deletion."""

    partition: str
    records: list[Record]

    @property
    def deleted(self) -> bool:
        """Whether the partition is gone. Later records with its name belong to a new one."""
        return not self.records


def _to_event(fields: tuple[str, list[Any]]) -> PrefixEvent:
    return PrefixEvent(fields[0], [*map(to_record, fields[1])])


class PrefixReader(BaseReader):
    """Events for `for` or `async for`: in order within a partition, with no order between partitions.

    An exception with a `partition` stops only that one. It comes again until its cause has passed, or `seek`
    has moved that partition. OutOfRangeError means missed records or tombstones, and ConflictError a
    rollback.

    With a name, reading and `store` sync the position every 100 ms on the caller's thread, also in an event
    loop.
    """

    def __init__(self, native: _native.PrefixReader) -> None:
        super().__init__(native.close)
        self._native, self._reading = native, native.reading()

    def next(self, timeout: float | None = None) -> PrefixEvent | None:
        """The next event, or None at the end. Raises TimeoutError after `timeout` seconds."""
        fields = wait(self._reading, timeout)
        return None if fields is None else _to_event(fields)

    def seek(self, partition: str, start: Start = "earliest") -> None:
        """Moves the reader in one partition. The next `store` stores that."""
        wait(self._native.seek(partition, to_place(start)))

    def store(self) -> None:
        """As `NamedReader.store`, for all the events that the reader has returned."""
        self._native.store()

    def sync(self) -> None:
        """Waits until the stored position survives a power cut, and no longer names deleted partitions."""
        wait(self._native.sync())

    def __iter__(self) -> PrefixReader:
        return self

    def __next__(self) -> PrefixEvent:
        if (event := self.next()) is None:
            raise StopIteration
        return event

    def __aiter__(self) -> PrefixReader:
        return self

    async def __anext__(self) -> PrefixEvent:
        if (fields := await self._take_async(self._reading)) is None:
            raise StopAsyncIteration
        return _to_event(fields)


def open_prefix_reader(
    directory: str | PathLike[str],
    prefix: str,
    positions: str | PathLike[str] | None = None,
    name: str | None = None,
    start: Start = "earliest",
    *,
    follow: bool = True,
    reset: bool = False,
) -> PrefixReader:
    """Reads all partitions whose names begin with `prefix`, from any process.

    Those that exist begin at `start`, and later ones at offset 0. With `positions` and `name`, it resumes
    where it last called `store`, as with `open_named_reader`. Without `follow`, it ends where the partitions
    end now.
    """
    _warnings.forward()
    place = (None if positions is None else to_path(positions), name)
    opening = _native.open_prefix_reader(to_path(directory), prefix, place, to_place(start), follow, reset)
    return PrefixReader(finish(opening))
