"""The one writer of a partition."""

import array
import asyncio
import gc
import os
import pickle
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import thalweg
from case import QUIET, Case, guide, values
from thalweg import NewRecord


def numbers(count):
    return [str(n).encode() for n in range(count)]


class Records(Case):
    def test_records_keep_every_field_past_a_restart(self):
        events = self.open()
        events.append("first")
        headers = [(b"h", None), ("é".encode(), b"1")]
        with events.appender() as appender:
            self.assertEqual((appender.end, appender.durable_end, appender.flush()), (1, 1, 1))
            for value in b"", "é", bytearray(b"a"), memoryview(b"abc")[::2], array.array("B", b"b"):
                appender.append(value)
            for given in {"h": None, "é": "1"}, headers, iter(headers), [list(it) for it in headers]:
                appender.try_append("v", key="k", headers=given, timestamp_ms=0)
            appender.append(NewRecord("v", "k", headers, 0))
            self.assertEqual(appender.append(None, key=b"k"), 11)
        self.assertEqual((appender.end, appender.durable_end, events.append("last")), (12, 12, 12))
        events.log.close()
        events = self.open(read_only=True)
        records = list(events.read())
        self.assertEqual(values(records[1:6]), [b"", "é".encode(), b"a", b"ac", b"b"])
        self.assertEqual([it[1:] for it in records[6:11]], [(0, b"k", b"v", headers)] * 5)
        self.assertEqual(records[11][2:], (b"k", None, []))
        self.assertGreater(records[1].timestamp_ms, 0)
        self.assertRaisesRegex(thalweg.InvalidError, "read-only", events.appender)

    def test_an_invalid_record_takes_no_offset(self):
        events = self.open()
        self.assertRaisesRegex(thalweg.InvalidError, "4 KiB", events.appender, 0)
        appender = events.appender(4096)
        for kind, words, call in [
            (thalweg.LockedError, "has an appender", events.appender),
            (thalweg.LockedError, "has an appender", lambda: events.append("x")),
            (thalweg.InvalidError, "events.*limit", lambda: appender.append(bytes(3000))),
            (TypeError, "int", lambda: appender.append(3)),
            (TypeError, "int", lambda: appender.append("v", key=3)),
            (TypeError, "tombstone", lambda: appender.append(None)),
            (TypeError, "a list is not a record", lambda: appender.append([b"a"])),
            (TypeError, "pairs", lambda: appender.append("v", headers=["ab"])),
            (TypeError, "alone", lambda: appender.append(NewRecord("v"), key="k")),
            (TypeError, "float", lambda: appender.append("v", timestamp_ms=1.5)),
            (OverflowError, "", lambda: appender.append("v", timestamp_ms=1 << 63)),
            (UnicodeEncodeError, "surrogates", lambda: appender.append("\ud800")),
            (TimeoutError, "offset 0", lambda: appender.wait(0, 0.01)),
        ]:
            self.assertRaisesRegex(kind, words, call)
        events.configure({"compact": True})
        self.assertRaisesRegex(thalweg.InvalidError, "needs a key", appender.append, "v")
        self.assertEqual((appender.flush(), appender.append("v", key="k"), appender.flush()), (0, 0, 1))

    def test_an_append_of_built_in_types_takes_one_python_frame(self):
        appender, calls = self.open().appender(), []
        sys.setprofile(lambda frame, event, _: calls.append(event))
        appender.append(b"a")
        appender.try_append("b", key="k", headers={"h": b"1"}, timestamp_ms=1)
        sys.setprofile(None)
        self.assertEqual(calls.count("call"), 2)

    def test_the_guides_program_runs(self):
        self.assertEqual(self.python(guide("Many small records")), "100001\n")


class Waits(Case):
    def test_threads_share_a_small_buffer_while_another_waits(self):
        events = self.open()
        with events.appender(4096) as appender, ThreadPoolExecutor(4) as pool:
            waiting = pool.submit(appender.wait, 4999)
            offsets = list(pool.map(appender.append, numbers(5000)))
            self.assertEqual(waiting.result(), 5000)
        self.assertEqual([offsets[int(value)] for value in values(events.read())], list(range(5000)))

    def test_tasks_wait_for_room_and_for_offsets(self):
        async def main():
            async with await events.appender_async(4096) as appender:
                waiting = asyncio.gather(*map(appender.wait_async, (1999, 2000)), return_exceptions=True)
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(appender.wait_async(0), 0.01)
                for value in numbers(2000):
                    await appender.append_async(value)
                self.assertEqual(await appender.flush_async(), 2000)
            reached, never = await waiting
            self.assertEqual((reached, type(never)), (2000, thalweg.ClosedError))

        events = self.open()
        asyncio.run(main())
        self.assertEqual(values(events.read()), numbers(2000))

    def test_ctrl_c_ends_a_wait_and_the_appender_goes_on(self):
        def fill(append):
            while True:
                append(bytes(1000))

        # A background job starts with the signal ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        events = self.open(settings={"group.linger_us": 500_000})
        with events.appender(4096) as appender:
            self.assertRaisesRegex(thalweg.FullError, "buffer is full", fill, appender.try_append)
            for call in lambda: fill(appender.append), lambda: appender.wait(1 << 60):
                with self.assertRaises(KeyboardInterrupt):
                    threading.Timer(0.1, os.kill, [os.getpid(), signal.SIGINT]).start()
                    call()
            last = appender.append("last")
        self.assertEqual(values(events.read()), [bytes(1000)] * last + [b"last"])


class Ends(Case):
    def test_closing_and_deletion_end_an_appender(self):
        events = self.open()
        appender = events.appender()
        appender.close()
        appender.close()
        self.assertRaisesRegex(thalweg.ClosedError, "appender.*is closed", appender.append, "x")
        deleted, appender = events.log.partition("deleted", create=True).appender(), events.appender()
        events.log.delete("deleted")
        self.assertRaises(thalweg.NotFoundError, deleted.append, "x")
        appender.append("stored")
        events.log.close()
        for call in lambda: appender.append("x"), lambda: appender.wait(1), events.appender:
            self.assertRaises(thalweg.ClosedError, call)
        appender.close()
        self.assertEqual(values(self.open().read()), [b"stored"])

    def test_a_close_after_an_interrupted_one_waits_for_the_records(self):
        appender = self.open(settings={"group.linger_us": 100_000}).appender()
        appender.append("late")

        async def interrupt():
            closing = asyncio.ensure_future(appender.close_async())
            await asyncio.sleep(0)
            closing.cancel()
            await asyncio.gather(closing, return_exceptions=True)

        asyncio.run(interrupt())
        appender.close()
        self.assertEqual(appender.durable_end, 1)

    def test_collection_stores_the_buffer_and_then_closes_the_log(self):
        events = thalweg.open(self.data, small=True).partition("events", create=True)
        events.appender().append("0")
        append = events.appender().append
        del events
        gc.collect()
        append("1")
        del append
        self.assertEqual(values(self.open().read()), numbers(2))

    def test_exit_stores_the_buffer_although_daemon_threads_append(self):
        self.python("""if True:
            import atexit, threading, thalweg
            log = thalweg.open("data", small=True)
            appender = log.partition("events", create=True).appender()

            def flood(appender, value):
                while True:
                    appender.append(value)

            for name, value in ("waits", bytes(1000)), ("converts", memoryview(b"x")):
                other = log.partition(name, create=True).appender(4096 if name == "waits" else None)
                threading.Thread(target=flood, args=[other, value], daemon=True).start()
                other.wait(0)
            for n in range(999):
                appender.append(str(n))
            atexit.register(appender.append, "999")""")
        self.assertEqual(values(self.open().read()), numbers(1000))

    def test_buffers_leave_the_program_its_half_of_the_memory_limit(self):
        program = """if True:
            import re, thalweg

            def resident_mib():
                return int(re.search(r"RssAnon:\\s*(\\d+)", open("/proc/self/status").read())[1]) >> 10

            with thalweg.open("data", settings={"memory_limit_bytes": 256 << 20}) as log:
                partitions = [log.partition(str(n), create=True) for n in range(101)]
                before = resident_mib()
                appenders = [partition.appender() for partition in partitions[:100]]
                print(resident_mib() - before <= 32)
                try:
                    partitions[100].appender(32 << 20)
                except thalweg.InvalidError as error:
                    print("half of the memory limit" in str(error))
                for appender in appenders:
                    appender.close()
                del appenders, appender
                partitions[100].appender(16 << 20).close()"""
        self.assertEqual(self.python(program), "True\nTrue\n")

    def test_a_forked_child_cannot_append_and_exits_cleanly(self):
        program = """if True:
            import os, sys, thalweg
            with thalweg.open("data", small=True) as log:
                with log.partition("events", create=True).appender() as appender:
                    appender.append("0")
                    if os.fork() == 0:
                        for call in lambda: appender.append("x"), lambda: appender.wait(0), appender.flush:
                            try:
                                call()
                            except thalweg.ClosedError as error:
                                print("forked" in str(error))
                        sys.exit()
                    print(os.wait()[1], appender.append("1"))"""
        self.assertEqual(self.python(program), "True\nTrue\nTrue\n0 1\n")
        self.assertEqual(values(self.open().read()), numbers(2))

    def test_a_full_disk_stops_an_appender_at_a_known_offset(self):
        program = """if True:
            import contextlib, os, pickle, sys, thalweg
            assert os.system("mount -t tmpfs -o size=8m tmpfs data") == 0
            log = thalweg.open("data", small=True)
            events = log.partition("events", create=True)
            appender, errors = events.appender(1 << 16), []

            def fill():
                while True:
                    appender.append(str(appender.end).ljust(1000))

            for call in fill, appender.flush, appender.close:
                try:
                    call()
                except thalweg.StoppedError as error:
                    errors.append(error)
            end = events.flush()
            assert [int(record.value) for record in events.read()] == list(range(end))
            sys.stdout.buffer.write(pickle.dumps((errors, end)))
            with contextlib.suppress(thalweg.StorageError):  # a background job may have failed
                log.close()"""
        # Only that process sees the mount.
        isolated = ["unshare", "--mount"]
        if subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode:
            return print("!! NOT RUN: a full disk in Python (it needs a mount namespace)", file=sys.stderr)
        self.data.mkdir()
        output = subprocess.check_output([*isolated, sys.executable, "-c", QUIET + program], cwd=self.folder)
        errors, end = pickle.loads(output)
        self.assertEqual([error.missing_from for error in errors], [end] * 3)
        self.assertIn(f"from offset {end} on", str(errors[0]))
