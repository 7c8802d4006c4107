#!/usr/bin/env python3
"""Opens two logs of each release, with scattered segments: one that was closed, and one that kill -9 has left
with an extended WAL file.

    logs.py BINARY                  read what the release wrote; write, restart, write, kill -9, read
    logs.py BINARY --release NAME   write a new archive, with the build of that release

Run it through bindings/python/tests/with-module.
"""

import argparse
import json
import multiprocessing
import os
import signal
import subprocess
import tempfile
from pathlib import Path

import thalweg

HERE, ARCHIVE = Path(__file__).resolve().parent, "logs.tar.xz"
PARTITIONS, FILE_BYTES = [f"p{n}" for n in range(12)], 2 << 20
SETTINGS = {"wal.file_bytes": FILE_BYTES, "limits.batch_bytes_max": 2 * FILE_BYTES, "threads.pin": False}
#: The records that a release writes to each partition.
RECORDS = 150


def value(name, offset):
    return f"{name} {offset}".encode().ljust(FILE_BYTES + 12345 if name == "large" else 3500, b".")


def write(folder, offsets, is_killed):
    """Appends to the partitions in turn, and then one record that no WAL file holds."""
    # By default, a file with so many partitions is promoted only while the device is busy.
    promotion = {} if offsets.start else {"segment.promote_partitions_max": len(PARTITIONS)}
    with thalweg.open(folder, settings=SETTINGS | promotion) as log:
        for offset in offsets:
            for name in PARTITIONS:
                log.partition(name, create=True).append(value(name, offset), expected_offset=offset)
        log.partition("large", create=True).append(value("large", offsets.stop - RECORDS))
        if is_killed:
            os.kill(os.getpid(), signal.SIGKILL)


def run_writer(folder, offsets, is_killed):
    writer = multiprocessing.get_context("spawn").Process(target=write, args=(folder, offsets, is_killed))
    writer.start()
    writer.join()
    assert writer.exitcode == (-signal.SIGKILL if is_killed else 0)


def read(binary, folder, end):
    subprocess.run([binary, "verify", "--data-dir", folder], stdout=subprocess.DEVNULL, check=True)
    with thalweg.open(folder, read_only=True, settings=SETTINGS) as log:
        for name, count in {**dict.fromkeys(PARTITIONS, end), "large": end - RECORDS + 1}.items():
            found = [(record.offset, record.value) for record in log.partition(name).read()]
            assert found == [(n, value(name, n)) for n in range(count)], f"{folder}: {name} differs"


def make(binary, archive):
    assert not archive.exists(), "the data of a release never changes"
    for folder in "closed", "killed":
        run_writer(folder, range(RECORDS), folder == "killed")
        dump = subprocess.check_output([binary, "--json", "dump", "--data-dir", folder])
        items = [*map(json.loads, dump.splitlines())]
        promoted = [it["runs"] for it in items if it.get("segment_kind") == "promoted"]
        assert len(PARTITIONS) in promoted, f"{folder} has no scattered segment"
    wal_files = [Path("killed", it["file"]) for it in items if it["kind"] == "wal_file"]
    assert any(it.stat().st_size > 1.5 * FILE_BYTES for it in wal_files), "no WAL file is extended"
    subprocess.run(["tar", "--owner=0", "--group=0", "-cJf", archive, "."], check=True)


def check(binary, archive):
    subprocess.run(["tar", "-xJf", archive], check=True)
    for folder in "closed", "killed":
        read(binary, folder, RECORDS)
        run_writer(folder, range(RECORDS, RECORDS + 1), is_killed=False)
        run_writer(folder, range(RECORDS + 1, RECORDS + 2), is_killed=True)
        read(binary, folder, RECORDS + 2)
    print(f"{archive.relative_to(HERE)} opens complete, and takes more records")


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--release")
    arguments = parser.parse_args()
    release = arguments.release
    archives = [HERE / release / ARCHIVE] if release else sorted(HERE.glob(f"*/{ARCHIVE}"))
    assert archives, f"there is no {ARCHIVE}"
    for archive in archives:
        with tempfile.TemporaryDirectory() as folder:
            os.chdir(folder)
            (make if release else check)(arguments.binary, archive)


if __name__ == "__main__":
    main()
