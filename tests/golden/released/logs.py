#!/usr/bin/env python3
"""Opens the logs of each release, which have scattered segments.

    closed    was closed
    killed    was left by kill -9, with an extended WAL file
    backup    is an online backup of `killed`, with hard links to its segments; from release c7cf98f on
    punched   has index files, and holes from a deletion on a full disk; from release c7cf98f on

    logs.py BINARY                  read what the release wrote; write, restart, write, kill -9, read
    logs.py BINARY --release NAME   write a new archive, with the build of that release, as root

Run it through bindings/python/tests/with-module.
"""

import argparse
import contextlib
import json
import multiprocessing
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import thalweg
from rig import until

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
    promotion = {} if offsets.start else {"segment.promote_partitions_max": len(PARTITIONS) + 1}
    # A growing WAL begins with a short file, whose segment would have no record to delete.
    preparation = {"prepare_log": True} if folder == "punched" and not offsets.start else {}
    with thalweg.open(folder, settings=SETTINGS | promotion | preparation) as log:
        for offset in offsets:
            for name in PARTITIONS:
                log.partition(name, create=True).append(value(name, offset), expected_offset=offset)
            if folder == "punched" and (offset % 30 == 15 or offset == RECORDS - 1):
                # Deleting these must free less than the rewrite of a segment needs.
                log.partition("deleted", create=True).append(b"." * 140_000)
        log.partition("large", create=True).append(value("large", offsets.stop - RECORDS))
        if is_killed and not offsets.start:
            log.backup("backup")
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


def dump(binary, folder):
    printed = subprocess.check_output([binary, "--json", "dump", "--data-dir", folder])
    return [*map(json.loads, printed.splitlines())]


def has_hole(path):
    with path.open("rb") as file:
        return os.lseek(file.fileno(), 0, os.SEEK_HOLE) < path.stat().st_size


def segments(binary, folder):
    """The segments of several partitions. The large record may have one to itself."""
    numbers = [it["file"] for it in dump(binary, folder) if it["kind"] == "segment" and it["runs"] > 1]
    return [Path(folder, f"shard-0/{number:016x}.log") for number in numbers]


@contextlib.contextmanager
def own_file_system(folder):
    os.mkdir(folder)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", folder], check=True)


def index_and_punch(binary, folder):
    """The log punches holes only where it has no space to rewrite a segment."""
    files = segments(binary, folder)
    assert not any(map(has_hole, files)), "a segment has a hole before the deletion"
    size = shutil.disk_usage(folder).used + FILE_BYTES // 8
    subprocess.run(["mount", "-o", f"remount,size={size}", folder], check=True)
    with thalweg.open(folder, settings=SETTINGS | {"maintenance.index_bytes_max": 0}) as log:
        log.delete("deleted")
        until("every segment has a hole", lambda: all(map(has_hole, files)))
        until("there is an index file", lambda: log.metrics()["index_files"])


def check_index_and_holes(binary, folder):
    assert any(Path(folder).glob("shard-0/INDEX-*")), f"{folder} has no index file"
    assert {*map(has_hole, segments(binary, folder))} == {True}, f"a segment of {folder} has no hole"


def kill_with_extended_file(binary):
    """Where the large record lands, and whether its file is sealed before the kill, depends on timing."""
    for folder in "killed", "backup":
        shutil.rmtree(folder, ignore_errors=True)
    run_writer("killed", range(RECORDS), is_killed=True)
    wal_files = [Path("killed", it["file"]) for it in dump(binary, "killed") if it["kind"] == "wal_file"]
    return any(it.stat().st_size > 1.5 * FILE_BYTES for it in wal_files)


def make(binary, archive):
    assert not archive.exists(), "the data of a release never changes"
    run_writer("closed", range(RECORDS), is_killed=False)
    assert any(kill_with_extended_file(binary) for _ in range(20)), "no WAL file is extended"
    for folder in "closed", "killed":
        promoted = [it["runs"] for it in dump(binary, folder) if it.get("segment_kind") == "promoted"]
        assert len(PARTITIONS) in promoted, f"{folder} has no scattered segment"
    with own_file_system("punched"):
        run_writer("punched", range(RECORDS), is_killed=False)
        index_and_punch(binary, "punched")
        check_index_and_holes(binary, "punched")
        subprocess.run(["tar", "--owner=0", "--group=0", "--sparse", "-cJf", archive, "."], check=True)


def check(binary, archive):
    subprocess.run(["tar", "-xJf", archive], check=True)
    folders = sorted(os.listdir())
    if "punched" in folders:
        check_index_and_holes(binary, "punched")
        # A reader that refused them would read the footers instead, and pass the checks below.
        with thalweg.open("punched", read_only=True) as log:
            assert log.metrics()["index_files"], "the index files are ignored"
    for folder in folders:
        read(binary, folder, RECORDS)
        run_writer(folder, range(RECORDS, RECORDS + 1), is_killed=False)
        run_writer(folder, range(RECORDS + 1, RECORDS + 2), is_killed=True)
        read(binary, folder, RECORDS + 2)
    print(f"{archive.relative_to(HERE)} opens complete, and takes more records: {', '.join(folders)}")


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
