"""Takes a device that logs to a store through the events of its life, against a directory and MinIO.

    bindings/python/tests/with-module target/debug python3 tests/clients device --thalweg target/debug/thalweg

It needs a build of the tests, a C compiler, and MinIO, which `tests/install/stores` puts below --stores.
"""

import asyncio
import logging
import os
import re
import shutil
import subprocess
import sys
import threading
import time
import unittest
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

import thalweg
from bucket import minio
from harness.runner import Suite, options, run_suites, workspace
from harness.store_proxy import DENIED, ERROR, StoreProxy, latency
from rig import TIMEOUT_SECONDS, until
from thalweg import InvalidError, NotOwnerError, UnavailableError

ROOT = Path(__file__).resolve().parents[2]
#: Enough to fill several WAL files of a small log. Every other one is compressed in the store.
OLD = [bytes([n]) * 100_000 if n % 2 else os.urandom(100_000) for n in range(40)]
EVENTS = {"tiered": True, "retention.bytes_max": 1}
soon = partial(until, pause_max=0.1)
raises = unittest.TestCase().assertRaisesRegex


class Device:
    """A folder for data directories, and a store."""

    def __init__(self, binary, folder):
        self.binary, self.folder, self.cleanup = Path(binary), Path(folder), ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.cleanup.close()

    def check_alive(self):
        pass

    def use_directory(self):
        self.objects, self.proxy = self.folder / "bucket", None
        self.store = str(self.objects)

    def use_bucket(self, bucket, objects):
        self.objects, self.proxy = objects / self.folder.name, StoreProxy(bucket.port)
        self.cleanup.callback(self.proxy.close)
        self.store = f"s3://bucket/{self.folder.name}?endpoint=http://127.0.0.1:{self.proxy.port}"

    def open(self, name="data", settings=(), **options):
        options = {"store": self.store, "small": True, **options}
        settings = {"segment.check_interval_ms": 10, **dict(settings)}
        log = thalweg.open(self.folder / name, settings=settings, **options)
        self.cleanup.callback(stop, log)
        return log

    def fill(self):
        """Uploads the records OLD with yesterday's time, and waits until the first have left the disk."""
        with self.open() as log:
            events = log.partition("events", create=True, settings=EVENTS)
            for value in OLD:
                events.append(thalweg.NewRecord(value, timestamp_ms=(int(time.time()) - 86_400) * 1000))
            log.upload()
            soon("old records leave the disk", lambda: events.describe_store().local_start >= 10)

    def uploaded(self, name="events"):
        with thalweg.open_archive(self.store) as archive:
            return values(archive.partition(name).read())

    def files(self):
        """The store's files, with the times of their last changes."""
        return {it: it.stat().st_mtime_ns for it in self.objects.rglob("*") if it.is_file()}

    @contextmanager
    def trouble(self, fault=DENIED, is_new=False):
        """MinIO refuses every request, and a directory is not mounted. Yields a pattern for the cause."""
        if self.proxy:
            self.proxy.set_rule(lambda _: fault)
            yield str(fault.status)
            self.proxy.set_rule(None)
            return
        self.objects.mkdir(exist_ok=True)
        unmounted = self.objects.rename(self.folder / "unmounted")
        # A new log takes a missing directory for a new store, and creates it.
        if is_new:
            self.objects.touch()
        yield "bucket"
        assert not self.objects.is_dir(), "the log has created another store in place of its own"
        self.objects.unlink(missing_ok=True)
        unmounted.rename(self.objects)

    @contextmanager
    def counting(self):
        requests = Counter()
        self.proxy.set_rule(lambda request: requests.update([request.method]))
        yield requests
        self.proxy.set_rule(None)

    def run(self, *command, fails=False):
        done = subprocess.run(command, cwd=self.folder, stdin=subprocess.DEVNULL, capture_output=True,
                              text=True, timeout=TIMEOUT_SECONDS)
        assert bool(done.returncode) == fails, f"{command}: {done.stdout}{done.stderr}"
        return done.stderr if fails else done.stdout

    def command(self, *arguments, fails=False):
        return self.run(self.binary, *arguments, fails=fails)


def values(reader):
    return [record.value for record in reader]


def stop(log):
    with suppress(thalweg.Error):
        log.close(0)


def await_failure(log, cause):
    failure = soon("the failure in the status", lambda: log.store_status()["last_failure"])
    assert re.search(cause, failure), failure


def check_not_the_owner(log):
    events = log.partition("events")
    for call in partial(events.append, "refused"), log.upload, log.maintain_store:
        raises(NotOwnerError, "take_over.*give_up", call)
    assert not log.store_status()["is_owner"]


def a_first_boot_without_the_store_uploads_later(device):
    with device.trouble(ERROR, is_new=True) as cause:
        log = device.open()
        assert log.partition("events", create=True).append("first") == 0
        await_failure(log, cause)
        raises(UnavailableError, cause, log.close, 0.5)
        (log := device.open(store=None)).partition("events").append("second")
    log.upload()
    assert device.uploaded() == [b"first", b"second"] and log.store_status()["last_failure"] is None


def trouble_with_the_store_only_delays_uploads(device):
    device.fill()
    with device.trouble() as cause:
        log = device.open(settings={"tier.upload_age_max_ms": 10})
        (events := log.partition("events")).append("recent")
        await_failure(log, cause)
        events.append("later")
        raises(UnavailableError, cause, log.upload)

        last_hour = datetime.now() - timedelta(hours=1)
        with thalweg.open_reader(device.folder / "data", "events", last_hour, follow=False) as reader:
            assert values(reader) == [b"recent", b"later"]
        raises(UnavailableError, cause, events.get, 3)
        events.trim(5)
        assert (events.describe().start_offset, events.get(3)) == (5, None)
        raises(UnavailableError, cause, log.close)
    device.open(store=None).close()
    assert device.uploaded() == [*OLD[5:], b"recent", b"later"]


def a_copy_only_reads_until_it_gives_the_store_up(device):
    device.fill()
    shutil.copytree(device.folder / "data", device.folder / "copy")
    # On another machine, the original is out of sight.
    (device.folder / "data").rename(device.folder / "renamed")
    files = device.files()
    with device.open("copy") as copy:
        check_not_the_owner(copy)
        raises(NotOwnerError, "take_over", copy.erase)
        assert values((events := copy.partition("events")).read()) == OLD
        copy.partition("notes", create=True, settings={"tiered": False}).append("local")
        local_start = events.describe_store().local_start
        assert copy.give_up_store() == [("events", 0, local_start)]
        assert events.append("own") == len(OLD) and values(events.read()) == [*OLD[local_start:], b"own"]
    with device.open("copy") as copy:
        assert copy.partition("events", create=True, settings=EVENTS).append("more") == len(OLD) + 1
        raises(InvalidError, "no object store", copy.upload)

    shutil.copytree(device.folder / "renamed", device.folder / "trimmed")
    with device.open("trimmed") as copy:
        raises(NotOwnerError, "take_over", copy.partition("events").trim, len(OLD))
        raises(NotOwnerError, "take_over", copy.partition("events").configure, {"compact": True})
        raises(NotOwnerError, "take_over", copy.delete, "events")
    assert device.files() == files, "a copy has changed the store"
    with device.open("renamed", store=None) as original:
        original.partition("events").append("new")
    assert device.uploaded() == [*OLD, b"new"]


def a_restored_backup_continues_after_the_records_of_its_store(device):
    with device.open() as log:
        (events := log.partition("events", create=True)).append("before")
        log.backup(device.folder / "backup")
        events.append("after")
    shutil.rmtree(device.folder / "data")
    thalweg.restore(device.folder / "backup", device.folder / "data")
    with device.trouble() as cause:
        log = device.open(store=None)
        raises(NotOwnerError, "take_over", log.partition("events").append, "refused")
        raises(UnavailableError, cause, log.take_over_store)
    check_not_the_owner(log)
    assert log.take_over_store() == [] and log.store_status()["is_owner"]
    assert log.partition("events").append("restored") == 2
    log.close()
    assert device.uploaded() == [b"before", b"after", b"restored"]


def a_device_takes_its_store_back_and_learns_what_is_lost(device):
    log = device.open(settings={"tier.upload_age_max_ms": 3_600_000})
    (events := log.partition("events", create=True)).append("uploaded")
    log.upload()
    events.append("on disk", "only")
    with device.open("other", recover=True, settings={"tier.recovery_wait_ms": 0}) as other:
        assert other.partition("events").append("other") == 1
    raises(NotOwnerError, "take_over", log.upload)
    check_not_the_owner(log)
    raises(NotOwnerError, "take_over", log.close)

    with device.open() as log:
        check_not_the_owner(log)
        assert values(log.partition("events").read()) == [b"uploaded", b"on disk", b"only"]
        raises(NotOwnerError, 'offsets 1..3 of "events".*accept_loss', log.take_over_store)
        lost = asyncio.run(log.take_over_store_async(accept_loss=True))
        assert lost == [thalweg.LostRange("events", 1, 3)]
        assert log.partition("events").append("back") == 2
        assert values(log.partition("events").read()) == [b"uploaded", b"other", b"back"]
    assert device.uploaded() == [b"uploaded", b"other", b"back"]
    with device.open("other") as other:
        check_not_the_owner(other)


def a_rolling_deploy_keeps_every_acknowledged_record(device):
    def serve():
        with suppress(NotOwnerError):
            while True:
                offsets.append(events.append("order"))

    old, offsets = device.open("old", settings={"tier.upload_age_max_ms": 200}), []
    events = old.partition("events", create=True)
    (worker := threading.Thread(target=serve)).start()
    soon("some appends", lambda: len(offsets) > 20)
    with unittest.TestCase().assertLogs("thalweg") as logged, device.open("new", recover=True) as new:
        worker.join()
        assert new.partition("events").append("next") == len(offsets)
        soon("the notice", lambda: any("tier.recovery_wait_ms" in line for line in logged.output))
    old.close()


def a_new_disk_resumes_the_whole_log_with_other_shards(device):
    if not device.proxy:
        device.objects.mkdir()
    with device.open(recover=True) as log:
        raises(InvalidError, "tiered", log.partition, "a", create=True, settings={"retention.bytes_max": 1})
        log.partition("local", create=True, settings={"tiered": False}).append("lost")
        log.partition("empty", create=True, settings={"compact": True})
        (events := log.partition("events", create=True)).append("billed", "open")
        events.subscription("billing").checkpoint(1)
    shutil.rmtree(data := device.folder / "data")
    raises(InvalidError, "recover", device.open)
    assert not data.exists(), "the refused opening has left something behind"
    (data / "lost+found").mkdir(parents=True)
    with device.trouble(is_new=True) as cause:
        raises(UnavailableError, cause, device.open, recover=True)

    for offset in 2, 3:
        with device.open(recover=True, settings={"shards": 2}) as log:
            assert (events := log.partition("events")).append("new") == offset
            assert events.subscription("billing").position() == 1 and log.metrics(1)
            assert log.partition("empty").describe().settings["compact"] and "local" not in log.partitions()
    assert device.uploaded() == [b"billed", b"open", b"new", b"new"]


def a_close_uploads_every_acknowledged_record(device):
    def append():
        with suppress(thalweg.ClosedError):
            while True:
                offsets.append(events.append("order"))

    if device.proxy:
        device.proxy.set_rule(lambda _: latency(0.02))
    events, offsets = device.open().partition("events", create=True), []
    (worker := threading.Thread(target=append)).start()
    soon("some appends", lambda: len(offsets) > 20)
    events.log.close()
    worker.join()
    assert len(device.uploaded()) >= len(offsets)


def the_commands_rehearse_and_recover(device):
    def log(*arguments, **options):
        return device.command("log", *arguments, "--data-dir=data", **options)

    with device.open() as running:
        (events := running.partition("events", create=True)).append("old")
        running.upload()
        recover = "recover", f"--from={device.store}"
        assert "--yes" in device.command(*recover, "--data-dir=unasked", fails=True)
        device.command(*recover, "--data-dir=drill", "--drill")
        assert device.command("log", "read", "events", "--data-dir=drill").split() == ["old"]
        events.append("new")
    shutil.rmtree(device.folder / "data")
    assert "recover" in log("create", "events", f"--store={device.store}", fails=True)
    device.command(*recover, "--data-dir=data", "--yes")
    assert log("read", "events", "--subscription=audit").split() == ["old", "new"]


def a_c_program_recovers_and_changes_the_owner(device):
    libraries = device.binary.parent.glob("build/thalweg-c/*/out/libthalweg_c.so")
    folder, crate = max(libraries, key=os.path.getmtime).parent, ROOT / "bindings/c"
    flags = f"-I{crate}/include", f"-L{folder}", f"-Wl,-rpath,{folder}", "-lthalweg_c"
    device.run("cc", crate / "tests/ownership.c", *flags, "-o", "program")
    device.run("./program", "data", device.store)


def the_guides_programs_run(device):
    programs = re.findall("```python\n(.*?)```", (ROOT / "docs/embed/tiering.md").read_text(), re.S)
    program = "".join(programs).replace('"bucket"', repr(device.store))
    expected = re.findall(r"print\(.*  # prints (.*)", program)
    assert expected and device.run(sys.executable, "-c", program).splitlines() == expected


def a_short_run_takes_few_requests(device):
    for run in range(10):
        with device.counting() as requests, device.open() as log:
            log.partition("events", create=True).append("21.5")
        assert run == 0 or requests["PUT"] <= 8, (run, requests)
    with device.counting() as requests:
        thalweg.open_archive(device.store).close()
    assert requests.total() <= 20, requests


def a_close_uploads_a_backlog_over_a_narrow_link(device):
    """At 1 Mbit/s, the upload takes longer than the 10 s for which a request or a close may stall."""
    records = [os.urandom(100_000) for _ in range(16)]
    device.proxy.narrow(125_000)
    with device.open() as log:
        events = log.partition("events", create=True)
        log.upload()
        device.proxy.uplink.carried = 0
        for record in records:
            events.append(record)
    assert sum(map(len, records)) >= 0.8 * device.proxy.uplink.carried, device.proxy.uplink.carried
    assert device.uploaded() == records


ON_MINIO = [a_close_uploads_a_backlog_over_a_narrow_link, a_short_run_takes_few_requests]
ON_BOTH = [
    trouble_with_the_store_only_delays_uploads,
    a_first_boot_without_the_store_uploads_later,
    a_copy_only_reads_until_it_gives_the_store_up,
    a_restored_backup_continues_after_the_records_of_its_store,
    a_device_takes_its_store_back_and_learns_what_is_lost,
    a_rolling_deploy_keeps_every_acknowledged_record,
    a_new_disk_resumes_the_whole_log_with_other_shards,
    a_close_uploads_every_acknowledged_record,
    the_commands_rehearse_and_recover,
    a_c_program_recovers_and_changes_the_owner,
    the_guides_programs_run,
]


def main():
    asked = options(__doc__).parse_args()
    logging.getLogger("thalweg").addHandler(logging.NullHandler())
    with workspace() as folder, minio(asked.stores, folder, "a device with MinIO") as bucket:
        in_bucket = partial(Device.use_bucket, bucket=bucket, objects=folder / "store/bucket")
        suites = [Suite([test], in_bucket, "MinIO") for test in ON_MINIO + ON_BOTH if bucket]
        suites += [Suite([test], Device.use_directory, "directory") for test in ON_BOTH]
        run_suites(asked, folder, suites, Device, together=6)


main()
