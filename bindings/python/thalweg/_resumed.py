"""The result of `Partition.resume`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn

from ._native import Mark


class Resumed:
    """Where a partition goes on after a LostError."""

    def __init__(self, end: int, mark: Mark) -> None:
        #: The offset after the earlier appends that were stored.
        self.end = end
        #: The mark to pass to later flushes.
        self.mark = mark

    def __repr__(self) -> str:
        return f"Resumed(end={self.end})"

    def _refuse(self, other: object = None) -> NoReturn:
        raise TypeError("`resume` returns no number: use its `end`, and give its `mark` to `flush(since=)`")

    # A comparison with an offset would otherwise be false, without an error.
    if not TYPE_CHECKING:
        __eq__ = __lt__ = __le__ = __gt__ = __ge__ = _refuse
        __index__ = __add__ = __radd__ = __sub__ = __rsub__ = _refuse
