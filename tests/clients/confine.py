"""Runs a command as a default container would: in a cgroup, on one core, not as root, and without io_uring.

    confine.py CGROUP CORE COMMAND...
"""

import ctypes
import os
import signal
import struct
import sys
from pathlib import Path

USER = 10001
SET_PDEATHSIG, SET_SECCOMP, SET_NO_NEW_PRIVS = 1, 22, 38
#: A seccomp filter. The three calls of io_uring have the numbers 425 to 427 on every architecture.
FILTER = [
    (0x20, 0, 0, 0),  # load the call's number
    (0x35, 0, 2, 425),  # allow it below the first
    (0x25, 1, 0, 427),  # and above the last
    (0x06, 0, 0, 0x50001),  # EPERM
    (0x06, 0, 0, 0x7FFF0000),  # allow
]


def prctl(option, first, second=None):
    zero = ctypes.c_ulong(0)
    assert ctypes.CDLL(None).prctl(option, ctypes.c_ulong(first), second, zero, zero) == 0


if __name__ == "__main__":
    group, core, *command = sys.argv[1:]
    # The user may not be allowed to reach the binary's folder.
    binary = os.open(command[0], os.O_RDONLY)
    os.sched_setaffinity(0, {int(core)})
    Path(group, "cgroup.procs").write_text("0")
    os.setgroups([])
    os.setgid(USER)
    os.setuid(USER)
    # A change of the user has cleared this.
    prctl(SET_PDEATHSIG, signal.SIGKILL)
    prctl(SET_NO_NEW_PRIVS, 1)
    steps = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in FILTER))
    prctl(SET_SECCOMP, 2, struct.pack("HP", len(FILTER), ctypes.addressof(steps)))
    os.execve(binary, command, {})
