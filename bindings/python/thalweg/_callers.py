"""Tells asyncio tasks and threads apart, so that one's `resume` does not hide another's lost append."""

from __future__ import annotations

import functools
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ._native import Caller

if TYPE_CHECKING:
    import asyncio

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


class _Callers(threading.local):
    """Each thread has its own."""

    def __init__(self) -> None:
        self.of_thread = Caller()
        self.of_tasks: weakref.WeakKeyDictionary[asyncio.Task[object], Caller] = weakref.WeakKeyDictionary()


_callers = _Callers()


def _current_task() -> asyncio.Task[object] | None:
    # Importing asyncio takes longer than starting Python. Until the program has done so, it has no tasks.
    module: Any = sys.modules.get("asyncio")
    if module is None or not hasattr(module, "current_task"):
        return None
    # Unlike `get_running_loop`, it raises no exception, which would slow down every blocking append.
    loop = module._get_running_loop()
    return module.current_task(loop) if loop else None


def current_caller() -> Caller:
    """The running task, or else this thread."""
    if (task := _current_task()) is None:
        return _callers.of_thread
    return _callers.of_tasks.get(task) or _callers.of_tasks.setdefault(task, Caller())


async def _run_for(caller: Caller, start: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    if (task := _current_task()) is not None:
        _callers.of_tasks.setdefault(task, caller)
    return await start()


class _BoundMethod(functools.partial[Any]):
    """As a `partial`, it still counts as a coroutine function for frameworks that ask `inspect`."""

    def __call__(self, /, *args: Any, **keywords: Any) -> Any:
        return _run_for(current_caller(), lambda: self.func(*self.args, *args, **keywords))


class _Method:
    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        if instance is None:
            return self.function
        bound = _BoundMethod(self.function, instance)
        vars(bound)["__name__"] = self.function.__name__
        return bound


def keeps_caller(method: Method) -> Method:
    """Counts an async method for the task that calls it, although `wait_for` may run it in a new one."""
    return cast(Method, _Method(method))
