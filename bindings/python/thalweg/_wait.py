"""The one way to wait: take an operation's result, and until there is one, sleep until its waker is called.

A thread sleeps on a futex, which a signal interrupts. The tasks of asyncio and the greenlets of gevent leave
the thread to their event loop, which watches one descriptor for all of them.
"""

from __future__ import annotations

import os
import sys
import time
import weakref
from typing import TYPE_CHECKING, Any, TypeVar

from ._native import Notifier, Operation

if TYPE_CHECKING:
    import asyncio

T = TypeVar("T")
FOREVER = float("inf")
#: A thread wakes this often, because a signal may arrive just before it sleeps, or on another thread.
STEP_SECONDS = 0.5
#: The event of gevent's watchers.
_READABLE = 1


def wait(operation: Operation[T], timeout: float | None = None, awaited: str = "record") -> T:
    if (result := operation.take()) is not ...:
        return result
    deadline = FOREVER if timeout is None else time.monotonic() + timeout
    while True:
        left = deadline - time.monotonic()
        if left <= 0 or (hub := gevent_hub()) is None:
            operation.sleep(min(STEP_SECONDS, left))
        else:
            _sleep_in_hub(hub, operation, left)
        if (result := operation.take()) is not ...:
            return result
        if left <= 0:
            raise TimeoutError(f"no {awaited} within {timeout} s")


async def wait_async(operation: Operation[T]) -> T:
    while (result := operation.take()) is ...:
        loop = sys.modules["asyncio"].get_running_loop()
        waiters = _waiters.get(id(loop)) or _waiters.setdefault(id(loop), _Tasks(loop))
        if not operation.poll(waiters.notifier, id(operation)):
            future = waiters.add(operation, loop.create_future())
            try:
                await future
            except GeneratorExit:
                # The loop is closed, and takes no more callbacks.
                raise
            except BaseException:
                waiters.wake(id(operation))
                raise
    return result


def finish(operation: Operation[T]) -> T:
    """Waits, and then discards the operation, because a traceback may refer to it for a long time."""
    try:
        return wait(operation)
    finally:
        operation.discard()


async def finish_async(operation: Operation[T]) -> T:
    try:
        return await wait_async(operation)
    finally:
        operation.discard()


def gevent_hub() -> Any:
    """This thread's event loop if gevent has patched the program and the caller may yield to it, or None."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("time") or sys.is_finalizing():
        return None
    gevent = sys.modules["gevent"]
    # Signal handlers may run in the hub itself.
    return None if (hub := gevent.get_hub()) is gevent.getcurrent() else hub


class _Waiters:
    """The futures of one event loop that wait for operations, by the ids of those."""

    def __init__(self, loop: object) -> None:
        # While the loop is referenced, no other one gets its id.
        self.loop, self.notifier = loop, Notifier()
        self.futures: dict[int, list[Any]] = {}

    def add(self, operation: Operation[Any], future: T) -> T:
        self.futures.setdefault(id(operation), []).append(future)
        return future

    def on_readable(self) -> None:
        for token in self.notifier.take():
            self.wake(token)

    def wake(self, token: int) -> None:
        """A waiter that gives up calls it too. Others that share its operation then make a new entry."""
        for future in self.futures.pop(token, []):
            if not future.done():
                future.set_result(None)


class _Tasks(_Waiters):
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        loop.add_reader(self.notifier.fileno(), self.on_readable)


class _Greenlets(_Waiters):
    def __init__(self, hub: Any) -> None:
        super().__init__(hub)
        self.watcher = hub.loop.io(self.notifier.fileno(), _READABLE)


#: By the id of their loop, which keeps them alive while it watches their descriptor.
_waiters: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()


def _sleep_in_hub(hub: Any, operation: Operation[Any], seconds: float) -> None:
    waiters = _waiters.get(id(hub)) or _waiters.setdefault(id(hub), _Greenlets(hub))
    if operation.poll(waiters.notifier, id(operation)):
        return
    from gevent.event import AsyncResult  # type: ignore[import, unused-ignore]

    future = waiters.add(operation, AsyncResult())
    try:
        if not waiters.watcher.active:
            waiters.watcher.start(waiters.on_readable)
        future.wait(seconds if seconds < FOREVER else None)
    finally:
        if not future.done():
            waiters.wake(id(operation))
        # The hub runs for as long as it watches something.
        if not waiters.futures:
            waiters.watcher.stop()


def _leave_parent() -> None:
    """Greenlets live on in a forked child. They wake to find that their operations are the parent's."""
    for waiters in list(_waiters.values()):
        if isinstance(waiters, _Greenlets):
            waiters.watcher.stop()
            for token in list(waiters.futures):
                waiters.wake(token)
    _waiters.clear()


os.register_at_fork(after_in_child=_leave_parent)
