"""Readers, in the writer's process or in another."""

from __future__ import annotations

import math
import operator
from datetime import datetime
from os import PathLike
from typing import Literal

from . import _native
from ._records import Record
from ._wait import poll_async, wait, wait_async
from .errors import InvalidError

Start = int | datetime | Literal["earliest", "latest"]


def to_start(start: Start) -> tuple[str, int]:
    if isinstance(start, datetime):
        return "time", round(start.timestamp() * 1_000_000) // 1000
    if not isinstance(start, str):
        return "offset", operator.index(start)
    if start not in ("earliest", "latest"):
        raise InvalidError(f"cannot start at {start!r}: give an offset, a datetime, 'earliest' or 'latest'")
    return start, 0


class Reader:
    """Durable records in offset order, for `for` or `async for`. One thread at a time may use it."""

    def __init__(self, reading: _native._Reading, log: object | None) -> None:
        # The reference keeps the log open. An attached reader has none.
        self._reading, self._log = reading, log

    def next(self, timeout: float | None = None) -> Record | None:
        """The next record, or None at the end. Raises TimeoutError after `timeout` seconds."""
        fields = wait(self._reading, math.inf if timeout is None else timeout)
        return None if fields is None else Record._make(fields)

    def __iter__(self) -> Reader:
        return self

    def __next__(self) -> Record:
        if (record := self.next()) is None:
            raise StopIteration
        return record

    def __aiter__(self) -> Reader:
        return self

    async def __anext__(self) -> Record:
        fields = await (poll_async(self._reading) if self._log is None else wait_async(self._reading))
        if fields is None:
            raise StopAsyncIteration
        return Record._make(fields)


def attach(
    directory: str | PathLike[str], partition: str, start: Start = "earliest", *, follow: bool = True
) -> Reader:
    """Reads a log whose writer shares its tail. Without `follow`, it ends at the partition's present end."""
    return Reader(_native.attach(directory, partition, to_start(start), follow), None)
