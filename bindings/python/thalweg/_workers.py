"""Closes the logs of a `multiprocessing` worker that ends with `os._exit`, and so skips `Py_AtExit`."""

import functools
import os
import sys
import threading
from typing import Any

from . import _native


def close_logs_at_exit(_: object = None) -> None:
    """Call it at each opening. It does not import `multiprocessing`, which every worker has loaded."""
    if (util := sys.modules.get("multiprocessing.util")) is not None:
        _register(util, os.getpid(), sys.modules["multiprocessing"].parent_process() is not None)


@functools.cache
def _register(util: Any, _pid: int, is_worker: bool) -> None:
    if not is_worker:
        # A worker of a fork server imports the main module before it knows that it is one.
        util.register_after_fork(sys.modules[__name__], close_logs_at_exit)
    elif sys.modules["multiprocessing"].get_start_method() != "spawn":
        # The lowest priority runs last.
        util.Finalize(None, _close_logs, exitpriority=-sys.maxsize)


def _close_logs() -> None:
    # Before Python 3.12, a worker waits for its threads only after its finalizers. They may still append.
    threading._shutdown()  # type: ignore[attr-defined]
    _native.close_all_logs()
