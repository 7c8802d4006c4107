"""The one writer of a partition."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from . import _native
from ._records import Appendable, Data, Headers, from_arguments
from ._wait import wait, wait_async
from .errors import Error


class Appender:
    """The one writer of a partition, for many small records. `Partition.appender` opens it.

    It leaves no gaps. If the log refuses a record, as on a full disk, it stores no later one, and its calls
    raise StoppedError. Threads may share it. Its records are also stored if it is never closed.
    """

    def __init__(self, native: _native.Appender) -> None:
        self._native, self._is_closed = native, False

    def __enter__(self) -> Appender:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    async def __aenter__(self) -> Appender:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close_async()

    def append(
        self,
        value: Appendable | None,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
    ) -> int:
        """Copies a record into the buffer, and returns its offset. It waits only if the buffer is full.

        A crash may lose the record until `durable_end` has passed it. The default timestamp is that of its
        commit. An invalid record or an interrupted wait takes no offset.
        """
        if (offset := self._native.offer(value, key, headers, timestamp_ms)) is not None:
            return offset
        record = from_arguments(value, key, headers, timestamp_ms)
        while True:
            # Before the attempt: a later durable end could be the appender's end, and never move.
            durable_end = self.durable_end
            if (offset := self._native.write(record, True)) is not None:
                return offset
            self.wait(durable_end)

    def try_append(
        self,
        value: Appendable | None,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
    ) -> int:
        """As `append`, but it raises FullError instead of waiting."""
        if (offset := self._native.offer(value, key, headers, timestamp_ms)) is not None:
            return offset
        return self._native.write(from_arguments(value, key, headers, timestamp_ms), False)

    async def append_async(
        self,
        value: Appendable | None,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
    ) -> int:
        """As `append`. Other tasks run only while the buffer is full, and may then append first."""
        if (offset := self._native.offer(value, key, headers, timestamp_ms)) is not None:
            return offset
        record = from_arguments(value, key, headers, timestamp_ms)
        while True:
            durable_end = self.durable_end
            if (offset := self._native.write(record, True)) is not None:
                return offset
            await self.wait_async(durable_end)

    @property
    def end(self) -> int:
        """The offset that the next record gets."""
        return self._native.end()

    @property
    def durable_end(self) -> int:
        """The offset after the last durable record."""
        return self._native.durable_end()

    def wait(self, offset: int, timeout: float | None = None) -> int:
        """Waits until the record at `offset` is durable, even if it has yet to be appended.

        Returns `durable_end`. Raises TimeoutError after `timeout` seconds, and ClosedError if the appender is
        closed before that offset.
        """
        with _ending(self._native.reached(offset)) as operation:
            return wait(operation, timeout, f"durable record at offset {offset}")

    async def wait_async(self, offset: int) -> int:
        """As `wait`."""
        with _ending(self._native.reached(offset)) as operation:
            return await wait_async(operation)

    def flush(self) -> int:
        """Ends any linger, waits until the appended records are durable, and returns `durable_end`."""
        with _ending(self._native.flush()) as operation:
            return wait(operation)

    async def flush_async(self) -> int:
        """As `flush`."""
        with _ending(self._native.flush()) as operation:
            return await wait_async(operation)

    def close(self) -> None:
        """Flushes, and leaves the partition to other writers, even if it raises StoppedError.

        Once a call has returned or raised an Error, further ones do nothing.
        """
        if not self._is_closed and (operation := self._native.close()) is not None:
            with self._closing(), _ending(operation):
                wait(operation)

    async def close_async(self) -> None:
        """As `close`."""
        if not self._is_closed and (operation := self._native.close()) is not None:
            with self._closing(), _ending(operation):
                await wait_async(operation)

    @contextmanager
    def _closing(self) -> Iterator[None]:
        """Notes that the caller has the outcome. After an interruption, the next `close` waits again."""
        try:
            yield
        except Error:
            self._is_closed = True
            raise
        self._is_closed = True


@contextmanager
def _ending(operation: _native.Operation[int]) -> Iterator[_native.Operation[int]]:
    """Ends the operation even if the wait is interrupted, so that a `close` frees the partition."""
    try:
        yield operation
    finally:
        # A refusal that the operation has received no longer fails the log's `close`, so raise it here.
        operation.take()
        operation.discard()
