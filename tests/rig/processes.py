"""Starts processes, and waits for conditions."""

import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

#: The deadline of every wait. Only a test that fails reaches it.
TIMEOUT_SECONDS = 300
#: The signal for a parent's death comes when the parent thread ends, and this one lasts.
PARENT = ThreadPoolExecutor(1)
Found = TypeVar("Found")


def spawn(command: list[Any], **options: Any) -> subprocess.Popen[Any]:
    """Starts a server in its own session, as a service manager would. It dies with this process.

    Where Linux shares the cores among sessions, a broker's background threads then yield only to that broker,
    and are not starved by the other tests.
    """
    command = ["setpriv", "--pdeathsig", "KILL", *command]
    return PARENT.submit(lambda: subprocess.Popen(command, start_new_session=True, **options)).result()


def until(what: str, look: Callable[[], Found], pause_max: float = 1) -> Found:
    """It looks less often the longer it waits, because many looks start a process."""
    began = time.monotonic()
    while not (found := look()):
        assert (waited := time.monotonic() - began) < TIMEOUT_SECONDS, f"timed out: {what}"
        time.sleep(min(0.02 + waited / 5, pause_max))
    return found


def write_launcher(path: Path, *command: object) -> str:
    """Writes a script that becomes this command, with the script's arguments appended."""
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o755)
    return str(path)


def enter_namespaces(*flags: str) -> bool:
    """Starts this script again under `unshare` with these flags. False if the host does not allow that."""
    if "THALWEG_IN_NAMESPACES" not in os.environ:
        if subprocess.run(["unshare", *flags, "true"], capture_output=True).returncode:
            return False
        command = ["unshare", *flags, sys.executable, *sys.orig_argv[1:]]
        os.execvpe("unshare", command, {**os.environ, "THALWEG_IN_NAMESPACES": "1"})
    return True
