"""Passes the engine's warnings from their queue to the logger `thalweg`."""

import atexit
import logging
import os
import signal
import threading
import traceback

from . import _native

#: The queue is polled: a daemon may close any descriptor, and a native wait would block green threads.
INTERVAL_SECONDS = 0.1
#: How long the exit waits for a handler that is running.
EXIT_SECONDS = 5

_logger = logging.getLogger("thalweg")


def _flush() -> None:
    for level, message in _native.take_warnings():
        try:
            _logger.log(level, message)
        except Exception:
            # A handler may write to the very log that is failing.
            traceback.print_exc()


class _Forwarder(threading.Thread):
    def __init__(self) -> None:
        super().__init__(name="thalweg-warnings", daemon=True)
        self.exiting = threading.Event()

    def run(self) -> None:
        while not self.exiting.wait(INTERVAL_SECONDS):
            _flush()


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
    """It runs before `logging.shutdown`, which was registered earlier."""
    forwarder = _forwarders.setdefault(os.getpid(), _Forwarder())
    forwarder.exiting.set()
    if forwarder.is_alive():
        forwarder.join(EXIT_SECONDS)
    _flush()
