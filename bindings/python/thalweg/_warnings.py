"""Passes the engine's warnings from their queue to the logger `thalweg`."""

import atexit
import functools
import os
import sys
import threading
from contextlib import suppress
from typing import Any

from . import _native
from ._wait import gevent_hub, wait
from .errors import ClosedError

#: The pause after a delivery, because a handler that writes to the log may cause the next warning.
PAUSE_SECONDS = 0.1
#: How long the exit waits for a handler that is running.
EXIT_SECONDS = 5


@functools.cache
def _logger() -> Any:
    # At the top, it would slow down the module's import.
    import logging

    # Once more, so that it runs before `logging.shutdown`.
    atexit.register(_finish)
    return logging.getLogger("thalweg")


def _flush() -> None:
    for level, message in _native.take_warnings():
        try:
            _logger().log(level, message)
        except Exception:
            # A handler may write to the very log that is failing.
            sys.__excepthook__(*sys.exc_info())


class _Forwarder(threading.Thread):
    def __init__(self) -> None:
        super().__init__(name="thalweg-warnings", daemon=True)
        self.exiting, self.pid = threading.Event(), os.getpid()
        self.creator = threading.get_native_id()

    def run(self) -> None:
        # On the green thread of another library, a native wait would stop the program.
        if threading.get_native_id() == self.creator and gevent_hub() is None:
            while not self.exiting.wait(PAUSE_SECONDS):
                _flush()
            return
        with suppress(ClosedError):
            while self.pid == os.getpid() and wait(_native.has_warnings()):
                _flush()
                self.exiting.wait(PAUSE_SECONDS)
        if self.pid != os.getpid():
            # Under gevent, a forked child inherits this thread. `threading` would fail at its end.
            threading.Event().wait()


#: By process id, because a forked child needs its own.
_forwarders: dict[int, _Forwarder] = {}


def forward() -> None:
    """Makes sure that warnings reach the logger.

    The caller may be a handler that opens or closes its log, so it delivers them only if no thread can.
    """
    if (forwarder := _forwarders.get(os.getpid())) is None:
        new = _Forwarder()
        if (forwarder := _forwarders.setdefault(os.getpid(), new)) is new:
            _start(new)
    if forwarder.exiting.is_set():
        _flush()


def _start(forwarder: _Forwarder) -> None:
    import signal

    # Not on the new thread, because a fork during an import leaves that module locked.
    _logger()
    # The thread inherits the mask, so it takes no signal that the host blocks later.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        forwarder.start()
    except RuntimeError:
        # An interpreter that is exiting starts no thread.
        forwarder.exiting.set()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@atexit.register
def _finish() -> None:
    forwarder = _forwarders.setdefault(os.getpid(), _Forwarder())
    forwarder.exiting.set()
    _native.end_warnings()
    if forwarder.is_alive():
        forwarder.join(EXIT_SECONDS)
    _flush()
