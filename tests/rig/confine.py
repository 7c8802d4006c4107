"""Runs a command as a default container would: in a cgroup, and without io_uring."""

import argparse
import ctypes
import os
import signal
import struct
from pathlib import Path

SET_PDEATHSIG, SET_SECCOMP, SET_NO_NEW_PRIVS = 1, 22, 38
#: A seccomp filter. The three calls of io_uring have the numbers 425 to 427 on every architecture.
FILTER = [
    (0x20, 0, 0, 0),  # load the call's number
    (0x35, 0, 2, 425),  # allow it below the first
    (0x25, 1, 0, 427),  # and above the last
    (0x06, 0, 0, 0x50001),  # EPERM
    (0x06, 0, 0, 0x7FFF0000),  # allow
]


def prctl(option: int, first: int, second: bytes | None = None) -> None:
    zero = ctypes.c_ulong(0)
    assert ctypes.CDLL(None).prctl(option, ctypes.c_ulong(first), second, zero, zero) == 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cgroup", type=Path)
    parser.add_argument("--core", type=int, help="the only one that it may use")
    parser.add_argument("--user", type=int, help="run it as this user, without environment variables")
    parser.add_argument("command", nargs=argparse.PARSER)
    asked = parser.parse_args()
    # The user may not be allowed to reach the binary's folder.
    binary = os.open(asked.command[0], os.O_RDONLY)
    if asked.core is not None:
        os.sched_setaffinity(0, {asked.core})
    (asked.cgroup / "cgroup.procs").write_text("0")
    if asked.user:
        os.setgroups([])
        os.setgid(asked.user)
        os.setuid(asked.user)
        # A change of the user has cleared this.
        prctl(SET_PDEATHSIG, signal.SIGKILL)
    prctl(SET_NO_NEW_PRIVS, 1)
    steps = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in FILTER))
    prctl(SET_SECCOMP, 2, struct.pack("HP", len(FILTER), ctypes.addressof(steps)))
    os.execve(binary, asked.command, {} if asked.user else os.environ)
