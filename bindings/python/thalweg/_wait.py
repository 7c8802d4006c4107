"""Waits for the native module's operations, on a thread or in an event loop."""

from __future__ import annotations

import asyncio
import math
import time
import weakref
from typing import TypeVar

from ._native import Notifier, Operation

T = TypeVar("T")
#: Python runs its signal handlers between two waits of this length.
STEP_SECONDS = 0.05
#: The shortest and the longest pause between two polls under asyncio.
PAUSE_SECONDS = 0.001, 0.01


def wait(operation: Operation[T], timeout: float = math.inf) -> T:
    deadline = time.monotonic() + timeout
    while (result := operation.take()) is ...:
        left = deadline - time.monotonic()
        if not operation.wait(min(STEP_SECONDS, left)) and left <= STEP_SECONDS:
            raise TimeoutError(f"no record within {timeout} s")
    return result


class _Waiters:
    """The tasks of one event loop that wait for operations. They share one descriptor."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        # While the loop is referenced, no other one gets its id.
        self.loop, self.notifier = loop, Notifier()
        self.futures: dict[int, list[asyncio.Future[None]]] = {}
        loop.add_reader(self.notifier.fileno(), self.on_readable)

    def on_readable(self) -> None:
        for token in self.notifier.take():
            self.wake(token)

    def wake(self, token: int) -> None:
        for future in self.futures.pop(token, []):
            if not future.done():
                future.set_result(None)


#: By the id of their loop, which keeps them alive until it is closed.
_waiters: weakref.WeakValueDictionary[int, _Waiters] = weakref.WeakValueDictionary()


async def wait_async(operation: Operation[T]) -> T:
    while (result := operation.take()) is ...:
        loop, token = asyncio.get_running_loop(), id(operation)
        waiters = _waiters.get(id(loop)) or _waiters.setdefault(id(loop), _Waiters(loop))
        if not operation.poll(waiters.notifier, token):
            future = loop.create_future()
            waiters.futures.setdefault(token, []).append(future)
            try:
                await future
            except asyncio.CancelledError:
                # Removes the entry. Other tasks that share the operation make a new one.
                waiters.wake(token)
                raise
    return result


async def poll_async(operation: Operation[T]) -> T:
    """For another process's log: its writer wakes nobody, and a poll may read files."""
    pause, pause_max = PAUSE_SECONDS
    while (result := operation.take()) is ...:
        if not await asyncio.to_thread(operation.wait, 0):
            await asyncio.sleep(pause)
            pause = min(2 * pause, pause_max)
    return result
