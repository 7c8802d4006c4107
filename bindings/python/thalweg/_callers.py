"""Tells asyncio tasks and threads apart, so that one's `resume` does not hide another's lost append."""

from __future__ import annotations

import asyncio
import threading
import weakref

from ._native import Caller


class _Callers(threading.local):
    """Each thread has its own."""

    def __init__(self) -> None:
        self.of_thread = Caller()
        self.of_tasks: weakref.WeakKeyDictionary[asyncio.Task[object], Caller] = weakref.WeakKeyDictionary()


_callers = _Callers()


def current_caller() -> Caller:
    """The running task, or else this thread.

    Call it outside the coroutine that does the work, which `wait_for` or `gather` may run in a new task.
    """
    # Unlike `get_running_loop`, it raises no exception, which would slow down every blocking append.
    loop = asyncio._get_running_loop()
    task = asyncio.current_task(loop) if loop else None
    if task is None:
        return _callers.of_thread
    return _callers.of_tasks.get(task) or _callers.of_tasks.setdefault(task, Caller())
