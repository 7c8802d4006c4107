"""The module as its users see it. `run` starts these."""

import ast
import asyncio
import gc
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from pathlib import Path
from subprocess import PIPE

import thalweg
from case import CRATE, EXAMPLES, Case, guide, values
from thalweg import NewRecord, Record


class Blocking(Case):
    def test_the_version_is_that_of_the_workspace(self):
        self.assertIn(f'\nversion = "{thalweg.__version__}"\n', (CRATE.parents[1] / "Cargo.toml").read_text())

    def test_a_former_name_is_refused_with_the_current_one(self):
        for current, former in [
            ("commit.io_timeout_ms", "commit.stuck_ms"),
            ("segment.dedicated_bytes_min", "segment.own_bytes_min"),
            ("wal.idle_marker_delay_us", "wal.witness_after_us"),
        ]:
            self.open(settings={current: 600_000}).log.close()
            with self.assertRaisesRegex(thalweg.InvalidError, f"now named {current}"):
                self.open(settings={former: 600_000})

    def test_records_keep_every_field_past_a_restart(self):
        events = self.open()
        self.assertEqual(events.append(NewRecord(None, "k", {"h": None, "é": b"\0"}, 1001)), 0)
        self.assertEqual(events.append("é", b"", bytearray(b"a"), memoryview(b"abc")[::2]), 1)
        events.append(next(events.read()), expected_offset=5)
        events.log.close()
        events = self.open(read_only=True)
        first, *middle, copy = events.read()
        self.assertEqual(first, Record(0, 1001, b"k", None, [(b"h", None), ("é".encode(), b"\0")]))
        self.assertEqual((values(middle), copy[1:]), (["é".encode(), b"", b"a", b"ac"], first[1:]))
        starts = [2, *(datetime.fromtimestamp(seconds, timezone.utc) for seconds in (1.001, 1.002))]
        self.assertEqual([next(events.read(start)).offset for start in starts], [2, 0, 1])
        self.assertRaisesRegex(thalweg.InvalidError, "read-only", events.append, "x")

    def test_stated_settings_are_applied_and_omitted_ones_stay(self) -> None:
        def run(stated: dict[str, object], configured: dict[str, object] | None = None) -> list[object]:
            with thalweg.open(self.data, small=True) as log:
                events = log.partition("events", create=True, settings=stated)
                events.configure(configured or {})
                return [events.describe().settings[name] for name in ("retention.bytes_max", "compact")]

        self.assertEqual(run({}), [None, False])
        self.assertEqual(run({"retention.bytes_max": 1000, "compact": True}), [1000, True])
        self.assertEqual(run({}, {"retention.bytes_max": 5000}), [5000, True])
        self.assertEqual(run({"retention.bytes_max": 1000, "compact": False}), [5000, False])
        self.assertEqual(run({"retention.bytes_max": None, "shard": 0}), [None, False])
        self.assertRaisesRegex(thalweg.InvalidError, "cannot move to shard 1", run, {"shard": 1})

    def test_errors_have_types_and_name_their_cause(self):
        events = self.open()
        events.append("a", "b")
        events.trim(1)
        trimmed = events.read(0)
        for kind, words, call in [
            (thalweg.ConflictError, "ends at 2", lambda: events.append("x", expected_offset=0)),
            (thalweg.InvalidError, "batch_bytes_max", lambda: events.append(bytes(1 << 20))),
            (thalweg.InvalidError, "empty", events.append),
            (thalweg.InvalidError, "-1", lambda: events.read(-1)),
            (thalweg.InvalidError, "'time'", lambda: events.read("time")),
            (thalweg.InvalidError, "no such setting", lambda: events.configure({"retention": 1})),
            (thalweg.InvalidError, "name", lambda: events.subscription("").position()),
            (thalweg.NotFoundError, "other", lambda: events.log.partition("other")),
            (thalweg.NotFoundError, "shares", lambda: thalweg.attach(self.data, "events")),
            (thalweg.OutOfRangeError, "ends at 2", lambda: events.subscription("s").checkpoint(3)),
            (thalweg.OutOfRangeError, "events", trimmed.next),
            (thalweg.OutOfRangeError, "events", trimmed.next),
            (thalweg.StorageError, "none", lambda: thalweg.open(self.folder / "none", read_only=True)),
            (TypeError, "int", lambda: events.append(3)),
            (TypeError, "a list is not a record: to append several", lambda: events.append([b"a", b"b"])),
            (TypeError, "not dict: encode it first", lambda: events.append({"a": 1})),
            (TimeoutError, "no record", lambda: events.tail().next(0.01)),
        ]:
            self.assertRaisesRegex(kind, words, call)
        calls = [events.tail().next, events.subscription("s").lag, events.describe, events.log.metrics]
        events.log.close()
        for call in [*calls, lambda: events.append("x"), lambda: events.subscription("s")]:
            self.assertRaises(thalweg.ClosedError, call)

    def test_settings_metrics_and_deletion(self):
        events = self.open(settings={"shards": 2, "threads.backend": "auto"})
        events.configure({"retention.bytes_max": 10**9, "retention.age_max_ms": None})
        while not events.log.metrics()["groups_by_callers"]:
            last = events.append("a")
        info = events.describe()
        self.assertEqual((info.end_offset, info.settings["retention.bytes_max"]), (last + 1, 10**9))
        self.assertEqual((events.log.partitions(), events.log.metrics(1)["records"]), (["events"], 0))
        events.log.delete("events")
        self.assertRaises(thalweg.NotFoundError, events.describe)

    def test_a_subscription_resumes_after_a_kill(self):
        program = """if True:
            import os, thalweg
            events = thalweg.open("data", small=True).partition("events", create=True)
            events.append("a", "b", "c")
            events.subscription("billing").checkpoint(2)
            os.kill(os.getpid(), 9)"""
        self.python(program, -signal.SIGKILL)
        billing = self.open().subscription("billing")
        self.assertEqual((billing.checkpoint(1), billing.lag(), values(billing.read())), (2, 1, [b"c"]))
        billing.seek(1)
        self.assertEqual(next(billing.tail()).value, b"b")
        billing.delete()
        self.assertEqual((billing.position(), len(values(billing.read()))), (None, 3))

    def test_a_reader_keeps_its_log_open_until_it_is_collected(self):
        thalweg.open(self.data, small=True).partition("events", create=True).append("a")
        reader = thalweg.open(self.data, small=True).partition("events").read()
        gc.collect()
        self.assertEqual(values(reader), [b"a"])

    def test_threads_append_while_another_waits(self):
        events = self.open()
        reader = events.tail(0)
        with ThreadPoolExecutor(4) as pool:
            waiting = pool.submit(reader.next)
            offsets = list(pool.map(events.append, map(str, range(100))))
        records = [waiting.result(), *(next(reader) for _ in offsets[1:])]
        self.assertEqual([offsets[int(record.value)] for record in records], list(range(100)))


class Host(Case):
    def test_ctrl_c_ends_a_wait_and_the_reader_goes_on(self):
        # A background job starts with the signal ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        events = self.open(share_tail=True)
        readers = [events.tail(), thalweg.attach(self.data, "events")]
        for reader in readers:
            with self.assertRaises(KeyboardInterrupt):
                threading.Timer(0.1, os.kill, [os.getpid(), signal.SIGINT]).start()
                next(reader)
        events.append("a")
        self.assertEqual(values(map(next, readers)), [b"a", b"a"])

    def test_no_thread_takes_the_hosts_signals_and_a_forked_child_exits_cleanly(self):
        program = """if True:
            import os, signal, sys, thalweg
            with thalweg.open("data", small=True, share_tail=True) as log:
                events = log.partition("events", create=True)
                calls = [lambda: events.append("child"), events.tail().next, events.subscription("s").delete]
                calls += [thalweg.open_reader("data", "events").next_batch, lambda: events.get(0)]
                signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
                os.kill(os.getpid(), signal.SIGTERM)
                signal.sigwait([signal.SIGTERM])
                if os.fork() == 0:
                    for call in calls:
                        try:
                            call()
                        except thalweg.ClosedError as error:
                            print("forked" in str(error) and "as a shared log" in str(error))
                    print(next(thalweg.attach("data", "events")).value)
                    sys.exit()
                events.append("parent")
                print(os.wait()[1], events.append("more"), next(thalweg.attach("data", "events", 1)).value)"""
        self.assertEqual(self.python(program), "True\n" * 5 + "b'parent'\n0 1 b'more'\n")

    def test_a_tilde_is_the_home_directory_unless_that_path_exists(self):
        program = """if True:
            import os, thalweg
            os.environ["HOME"] = os.path.abspath("home")
            with thalweg.open("~/log", small=True) as log:
                log.partition("events", create=True).append("a")
                log.backup("~/backup")
            thalweg.restore("~/backup", "~/restored")
            print(next(thalweg.open_named_reader("~/restored", "events", "~/positions", "mine")).value)
            print(os.listdir(), sorted(os.listdir("home")))
            os.makedirs("~/log")
            print(thalweg.open("~/log", small=True).partitions())"""
        (self.folder / "home").mkdir()
        expected = "b'a'\n['home'] ['backup', 'log', 'positions', 'restored']\n[]\n"
        self.assertEqual(self.python(program), expected)

    def test_it_tails_a_rust_program_across_a_kill(self):
        def write(line):
            print(line, file=writer.stdin, flush=True)
            writer.stdout.readline()

        async def follow():
            return (await asyncio.gather(anext(reader), asyncio.to_thread(write, "c")))[0]

        command = [EXAMPLES / "line_writer", self.data]
        for start in 0, 3:
            with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True) as writer:
                write("a")
                reader = thalweg.attach(self.data, "events", start)
                fixed = thalweg.attach(self.data, "events", start, follow=False)
                write("b")
                records = [next(reader), next(reader), asyncio.run(follow())]
                self.assertEqual((values(records), values(fixed)), ([b"a", b"b", b"c"], [b"a"]))
                if start == 0:
                    writer.kill()
            self.assertRaisesRegex(thalweg.ClosedError, "stopped", reader.next)


class Asyncio(Case):
    def test_a_backlog_lets_other_tasks_run_and_cancelling_it_loses_no_record(self):
        async def replay(reader, seen):
            async for record in reader:
                seen.append(record.offset)
                asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
                time.sleep(0.001)

        events = self.open()
        events.append(*["a"] * 100)
        for reader in events.read(), thalweg.open_reader(self.data, "events", follow=False):
            seen = []
            self.assertRaises(asyncio.CancelledError, asyncio.run, replay(reader, seen))
            self.assertLess(len(seen), 5)
            self.assertEqual(seen + [record.offset for record in reader], list(range(100)))

    def test_appends_keep_their_order_and_loops_leave_no_descriptors(self):
        events = self.open()
        billing = events.subscription("billing")

        async def main(offsets):
            appends = asyncio.gather(*(events.append_async(str(offset)) for offset in offsets))
            self.assertEqual(await appends, list(offsets))
            self.assertEqual([int(it.value) async for it in events.read(offsets.start)], list(offsets))
            self.assertEqual(await billing.checkpoint_async(offsets.stop), offsets.stop)
            with self.assertRaises(thalweg.ConflictError):
                await events.append_async("x", expected_offset=0)

        # More than the shard's queue holds.
        asyncio.run(main(range(3000)))
        before = len(os.listdir("/proc/self/fd"))
        for offset in range(3000, 3020):
            asyncio.run(main(range(offset, offset + 1)))
        self.assertLess(len(os.listdir("/proc/self/fd")), before + 10)

    def test_flush_reports_a_cancelled_append_that_was_refused(self):
        events = self.open(settings={"group.linger_us": 500_000})
        events.configure({"compact": True})

        async def main():
            append = asyncio.create_task(events.append_async("no key"))
            await asyncio.sleep(0)
            append.cancel()
            await asyncio.wait([append])
            for _ in range(2):
                with self.assertRaisesRegex(thalweg.LostError, "needs a key.*resume"):
                    await events.flush_async()
            resumed = await events.resume_async()
            self.assertEqual(resumed.end, 0)
            self.assertEqual(await events.append_async(thalweg.NewRecord("a", key="k")), 0)
            self.assertEqual((events.flush(since=resumed.mark), events.resume().end), (1, 1))
            self.assertRaisesRegex(thalweg.LostError, r"flush\(since=mark\)", events.flush)
            for as_offset in (lambda: resumed == 0, lambda: resumed - 1, lambda: range(resumed, 9)):
                self.assertRaisesRegex(TypeError, "`end`.*`mark`", as_offset)

        asyncio.run(main())

    def test_another_task_does_not_resume_for_the_one_that_lost_a_record(self):
        events = self.open(settings={"group.linger_us": 50_000})
        events.configure({"compact": True})

        async def heartbeat():
            resumed = await events.resume_async()
            await events.append_async(thalweg.NewRecord("alive", key="k"))
            return await events.flush_async(resumed.mark)

        async def handler():
            mark = events.mark()
            append = asyncio.create_task(events.append_async("no key"))
            await asyncio.sleep(0)
            append.cancel()
            await asyncio.wait([append])
            for end in (1, 2):
                self.assertEqual(await heartbeat(), end)
                with self.assertRaises(thalweg.LostError):
                    await events.flush_async(mark)

        asyncio.run(handler())
        self.assertEqual(events.flush(since=events.mark()), 2)
        self.assertRaises(TypeError, events.flush, since=2)

    def test_a_cancelled_wait_loses_no_record_and_closing_ends_a_wait(self):
        events = self.open(share_tail=True)

        async def main(readers):
            for reader in readers:
                other = asyncio.create_task(anext(reader))
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(reader), 0.02)
                waiting.append(other)
            await events.append_async("a")
            self.assertEqual(values(await asyncio.gather(*waiting)), [b"a", b"a"])
            ends = asyncio.gather(*map(anext, readers), return_exceptions=True)
            await asyncio.to_thread(events.log.close)
            self.assertEqual([type(end) for end in await ends], [thalweg.ClosedError] * 2)

        waiting = []
        asyncio.run(main([events.tail(), thalweg.attach(self.data, "events")]))


class Package(Case):
    def test_the_guides_programs_run(self):
        self.assertEqual(self.python(guide("Python")), "0 b'hello'\n")
        blocks = map(guide, ["Append and read", "Read from another process", "Subscriptions and asyncio"])
        self.assertIn("billed", self.python("\n".join(["import thalweg", *blocks])))

    def test_the_stubs_are_shipped_and_have_the_native_methods(self):
        package = Path(thalweg.__file__).parent
        self.assertTrue((package / "py.typed").exists())
        nodes = ast.parse((package / "_native.pyi").read_text()).body
        bodies = {it.name: it.body for it in nodes if isinstance(it, ast.ClassDef)}
        stubs = {name: [it.name for it in body if hasattr(it, "name")] for name, body in bodies.items()}
        native = {name: vars(it) for name, it in vars(thalweg._native).items() if isinstance(it, type)}
        stubs, native = (
            {(name, method) for name in classes for method in classes[name] if method[0] != "_"}
            for classes in (stubs, native)
        )
        self.assertEqual(stubs, native)
