"""What surrounds a writer: its exit, its warnings, its cores and its backups."""

import asyncio
import contextlib
import itertools
import logging
import logging.handlers
import os
import queue
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import thalweg
from case import Case, guide, unpacked, values


def stored(directory):
    with thalweg.open(directory, small=True) as log:
        return values(log.partition("events").read())


class Exit(Case):
    def test_logging_exit_handlers_and_destructors_can_append(self):
        self.python("""if True:
            import atexit, logging.handlers
            atexit.register(lambda: events.append("atexit"))
            import thalweg
            events = thalweg.open("data", small=True).partition("events", create=True)

            class Handler(logging.Handler):
                def emit(self, record):
                    events.append(self.format(record))

            logger = logging.getLogger("service")
            logger.addHandler(logging.handlers.MemoryHandler(2, target=Handler()))
            for n in range(3):
                logger.warning(n)""")
        self.python("""if True:
            import thalweg

            class Service:
                def __del__(self):
                    self.events.append("destructor")

            service = Service()
            service.events, service.cycle = thalweg.open("data", small=True).partition("events"), service""")
        self.assertEqual(stored(self.data), [b"0", b"1", b"atexit", b"2", b"destructor"])

    def test_queued_appends_finish_although_a_daemon_thread_holds_the_log(self):
        self.python("""if True:
            import asyncio, atexit, threading, thalweg
            events = thalweg.open("data", small=True).partition("events", create=True)
            events.subscription("billing").checkpoint(0)
            threading.Thread(target=list, args=[events.tail()], daemon=True).start()

            async def abandon():
                for _ in range(500):
                    asyncio.create_task(events.append_async(bytes(4000)))
                await asyncio.sleep(0)

            atexit.register(asyncio.run, abandon())""")
        self.assertEqual(len(stored(self.data)), 500)

    def test_output_to_closed_standard_streams_spares_the_log(self):
        # On a disk, direct I/O would refuse the stray writes.
        with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
            self.python(f"""if True:
                import contextlib, os, thalweg
                with thalweg.open({directory!r}, small=True) as log:
                    events = log.partition("events", create=True)
                    os.closerange(0, 3)
                    for _ in range(300):
                        events.append(bytes(20_000))
                        for stream in 1, 2:
                            with contextlib.suppress(OSError):
                                os.write(stream, b"stray output " * 15)
                os._exit(0)""")
            self.assertEqual(len(stored(directory)), 300)


class Engine(Case):
    def test_a_handler_that_opens_the_log_gets_the_warnings_of_its_recovery(self):
        self.open().log.close()
        (self.data / "shard-0/0000000000001000.log").touch()
        self.python("""if True:
            import functools, logging, thalweg
            events = functools.cache(lambda: thalweg.open("data", small=True).partition("events"))

            class Handler(logging.Handler):
                def emit(self, record):
                    events().append(self.format(record))

            logging.basicConfig(handlers=[Handler()])
            logging.error("first")""")
        expected = rb"^ERROR:root:first.*WARNING:thalweg:[^:]*quarantine file=.*1000\.log"
        self.assertRegex(b" ".join(stored(self.data)), expected)

    def test_a_background_error_is_logged_on_a_python_thread(self):
        events = self.open(settings={"maintenance.scrub_period_ms": 100, "segment.check_interval_ms": 10})
        handler, logger = logging.handlers.QueueHandler(queue.Queue()), logging.getLogger("thalweg")
        handler.setLevel(logging.ERROR)
        logger.addHandler(handler)
        self.addCleanup(logger.removeHandler, handler)
        events.append(b"to be damaged")
        while not events.log.metrics()["scrubbed_bytes"]:
            events.append(bytes(100_000))
        for path in self.data.glob("shard-0/*.log"):
            with path.open("r+b") as file:
                if (at := file.read().find(b"to be damaged")) >= 0:
                    os.pwrite(file.fileno(), b"X", at)
        record = handler.queue.get()
        self.assertEqual((record.threadName, "corrupt" in record.message), ("thalweg-warnings", True))

    def test_cores_and_prefaulting(self):
        def resident():
            return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

        for name, value in ("cores", []), ("cores", [99999]), ("prefault_cache", 2), ("io_policy", "fast"):
            self.assertRaisesRegex(thalweg.InvalidError, name, self.open, settings={name: value})
        allowed, settings = os.sched_getaffinity(0), {"shards": 2, "cache.bytes": 32 << 20}
        cores = [max(allowed), min(allowed)]
        for more, expected in ({}, ([], False)), ({"cores": cores, "prefault_cache": True}, (cores, True)):
            before = resident()
            log = self.open(settings=settings | more).log
            self.assertEqual((log.cores(), resident() - before > 30 << 20), expected)
            log.close()

    def test_preparing_writes_the_ring_of_wal_files(self):
        events = self.open()
        log = events.log
        self.assertEqual(log.metrics()["wal_files"], 2)
        log.prepare()
        asyncio.run(log.prepare_async())
        self.assertIn(log.metrics()["wal_files"], (3, 4))
        self.assertEqual(events.append("first"), 0)
        log.close()
        self.assertRaises(thalweg.ClosedError, log.prepare)

    def test_erasing_leaves_no_trace_of_a_deleted_partition_or_key(self):
        events = self.open()
        log = events.log
        # Without the lag, the log would compact what the first erasure seals.
        events.configure({"compact": True, "compact_lag_ms": 86_400_000, "compress": True})
        paris, rome = b"paris" * 1000, b"rome" * 1000
        events.append(thalweg.NewRecord(paris, key="alice"), thalweg.NewRecord(rome, key="bob"))
        size = events.describe_size()
        self.assertTrue(size.bytes == events.describe().bytes < 1000 and size.unpacked_bytes > 9000, size)
        events.append(thalweg.NewRecord(None, key="alice"))
        account = log.partition("account/alice", create=True)
        account.append("opened")
        account.subscription("billing").checkpoint(1)
        log.delete("account/alice")

        def holds(text):
            for path in self.data.rglob("*"):
                # The open log may be renaming a spare WAL file.
                with contextlib.suppress(FileNotFoundError):
                    if path.is_file() and text in unpacked(path):
                        return True
            return False

        self.assertIn("uncompacted", log.erase().remains)
        self.assertEqual([holds(b"account/alice"), holds(paris)], [False, True])
        erased = asyncio.run(log.erase_async(compact=True))
        self.assertEqual(erased.remains, ["backups", "readers", "freed_blocks"])
        self.assertEqual([holds(b"alice"), holds(b"paris"), holds(rome)], [False, False, True])
        log.close()
        self.assertRaises(thalweg.ClosedError, log.erase)


class Backup(Case):
    def test_a_backup_beside_appends_has_all_that_was_acknowledged(self):
        def value(offset):
            return str(offset).encode().ljust(50_000)

        def append():
            for offset in itertools.takewhile(lambda _: not done.is_set(), range(60, 300)):
                events.append(value(offset))

        events, done, target = self.open(), threading.Event(), self.folder / "backup"
        for offset in range(60):
            events.append(value(offset))
        with ThreadPoolExecutor() as pool:
            appending = pool.submit(append)
            for _ in range(2):
                acknowledged, reports = events.describe().end_offset, []
                totals = events.log.backup(target, progress=reports.append)
                self.assertEqual((reports[-1], totals.done_bytes), (totals, totals.total_bytes))
                # Reading it does not keep the next backup from replacing it.
                found = values(thalweg.open(target, read_only=True).partition("events").read())
                self.assertTrue(found == [*map(value, range(max(acknowledged, len(found))))])
            done.set()
            appending.result()
        self.assertTrue(stored(target) == found)

    def test_errors_leave_the_previous_backup(self):
        events, target = self.open(), self.folder / "backup"
        events.append("a")
        events.log.backup(target)
        self.assertRaises(ZeroDivisionError, events.log.backup, target, progress=lambda _: 1 / 0)
        self.assertRaises(thalweg.LockedError, events.log.backup, self.data)
        (self.folder / "photos/2020").mkdir(parents=True)
        with self.assertRaisesRegex(thalweg.InvalidError, "cannot back up"):
            events.log.backup(self.folder / "photos")
        events.log.close()
        self.assertRaises(thalweg.ClosedError, events.log.backup, target)
        self.assertEqual(stored(target), [b"a"])

    def test_a_restore_needs_an_empty_directory_and_can_be_cancelled(self):
        events, backup, restored = self.open(), self.folder / "backup", self.folder / "restored"
        events.append("a")
        events.log.backup(backup)
        self.assertRaisesRegex(thalweg.InvalidError, "not empty", thalweg.restore, backup, self.data)
        self.assertRaises(ZeroDivisionError, thalweg.restore, backup, restored, progress=lambda _: 1 / 0)
        totals = thalweg.restore(backup, restored)
        self.assertEqual((totals.copied_bytes, stored(restored)), (totals.total_bytes, [b"a"]))

    def test_the_guides_program_restores_a_backup(self):
        self.assertRegex(self.python(guide("Back up and restore")), r"100%\n\[b'before', b'restored'\]\n$")
