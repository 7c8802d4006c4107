#!/usr/bin/env python3
"""Runs the contracts of the I/O backends and of the engine on io_uring, in an aarch64 guest.

`tests/release/arm/run` builds the programs, and calls this.
"""

import argparse
import re
import shutil
import subprocess
import sys
from pathlib import Path

from machine import Guest, installed, make_disk

#: Each program, with the filters of its tests. The first opens io_uring by name. The engine would fall back
#: to blocking calls without it, so the command checks that the engine opens on it too.
RUNS = [("io-tests", "backends::"), ("engine-tests", "contract::uring::"),
        ("engine-tests", "contract::three_threads::")]
CONFIG = '[threads]\nbackend = "uring"\n[wal]\nfile_bytes = 8388608\n'
PREPARE = "mkdir /disk && mount -t ext4 /dev/vda /disk && grep -m1 KernelPageSize /proc/self/smaps"
COMMAND = """set -e
export THALWEG_DATA_DIR=/disk/log THALWEG_CONFIG=/etc/thalweg.toml
seq 1000 > /tmp/lines
thalweg log import lines /tmp/lines
thalweg log export lines - | cmp - /tmp/lines
thalweg verify
"""


class ArmGuest(Guest):
    """Has two cores of Graviton 2's kind, and one disk."""

    modules = ["drivers/block/virtio_blk", "crypto/crc32c_generic", "lib/crc16", "fs/mbcache", "fs/jbd2/jbd2",
               "fs/ext4/ext4"]
    emulator = ["qemu-aarch64"]
    seconds_max = 3600

    def add_programs(self, root, programs, home):
        (root / "usr/bin").mkdir(parents=True)
        for program in installed(home, "dash"), *programs:
            strip = ["aarch64-linux-gnu-strip", "-o", root / "usr/bin" / program.name, program]
            subprocess.run(strip, check=True)
        shutil.copytree(next((home / "root").rglob("libc.so.6")).parent, root / "lib")

    def prepare_hardware(self, home, kernel):
        make_disk(self.folder / "disk")
        return [
            "qemu-system-aarch64", "-machine", "virt", "-cpu", "neoverse-n1", "-smp", "2", "-m", "3G",
            "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none",
            "-serial", f"file:{self.folder / 'console'}",
            "-drive", f"if=virtio,format=raw,cache=unsafe,file={self.folder / 'disk'}",
            "-chardev", "stdio,id=orders,signal=off", "-device", "virtio-serial-pci",
            "-device", "virtserialport,chardev=orders",
            "-kernel", kernel, "-initrd", self.folder / "initrd", "-append", "console=ttyAMA0 panic=-1",
        ]


def passes(home, program, script, expected):
    """Runs the script in a new guest, so that each has the whole time limit."""
    with ArmGuest(home, [program], {"/etc/thalweg.toml": CONFIG}) as guest:
        page = guest.run(PREPARE)
        assert page.split()[1:] == ["16", "kB"], page
        code, out, errors = guest.try_to(f"ulimit -n 65536; export TMPDIR=/disk\n{script}")
    print(out, errors, sep="", flush=True)
    return code == 0 and bool(re.search(expected, out))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("home", type=Path, help="where `install` has put the packages for arm64")
    parser.add_argument("programs", type=Path, help="the folder of the programs")
    asked = parser.parse_args()
    home = asked.home.resolve()
    results = [passes(home, asked.programs / "thalweg", COMMAND, "")]
    print(f"test the command stores a log through io_uring ... {'ok' if results[0] else 'FAILED'}")
    for program, tests in RUNS:
        results.append(passes(home, asked.programs / program, f"{program} {tests}", r"ok\. [1-9]\d* passed"))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
