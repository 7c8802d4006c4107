"""What can interrupt a wait, and what a wait leaves behind."""

import asyncio
import contextlib
import fcntl
import gc
import os
import signal
import subprocess
import sys
import threading

import thalweg
from case import Case, values


def lock(test, directory):
    """Holds the directory's lock as another process would."""
    directory.mkdir()
    file = test.enterContext(open(directory / "LOCK", "w"))
    fcntl.flock(file, fcntl.LOCK_EX)
    return file


class Interruptions(Case):
    def test_ctrl_c_ends_an_opening_which_then_frees_the_directory(self):
        # A background job starts with the signal ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        holder = lock(self, self.data)

        def interrupt(frame, event, function):
            if event == "c_call" and function.__name__ == "sleep":
                sys.setprofile(None)
                threading.Thread(target=os.kill, args=[os.getpid(), signal.SIGINT]).start()

        with self.assertRaises(KeyboardInterrupt):
            sys.setprofile(interrupt)
            self.open()
        holder.close()
        # Otherwise it could take the lock after the next opening, while the folder is being removed.
        while not (self.data / "SUPERBLOCK").exists():
            os.sched_yield()
        events = None
        while events is None:
            # On a busy disk, the abandoned opening may hold the lock for longer than the next one waits.
            with contextlib.suppress(thalweg.LockedError):
                events = self.open()
        self.assertEqual(events.append("a"), 0)

    def test_tasks_run_during_an_opening_a_backup_and_a_close(self):
        holder, reports = lock(self, self.data), []

        async def main():
            asyncio.get_running_loop().call_soon(holder.close)
            async with await thalweg.open_async(self.data, small=True) as log:
                await log.partition("events", create=True).append_async("a")
                with self.assertRaises(ZeroDivisionError):
                    await log.backup_async(self.folder / "backup", progress=lambda _: 1 / 0)
                totals = await log.backup_async(self.folder / "backup", progress=reports.append)
            self.assertEqual(reports[-1], totals)
            self.assertRaises(thalweg.ClosedError, log.partitions)

        asyncio.run(main())
        self.assertEqual(values(thalweg.open_reader(self.folder / "backup", "events", follow=False)), [b"a"])

    def test_an_interrupted_close_leaves_its_error_to_the_next(self):
        events = self.open(settings={"group.linger_us": 100_000})
        events.configure({"compact": True})

        async def abandon(call):
            task = asyncio.create_task(call)
            await asyncio.sleep(0)
            task.cancel()
            return (await asyncio.gather(task, return_exceptions=True))[0]

        if isinstance(asyncio.run(abandon(events.append_async("no key"))), asyncio.CancelledError):
            if not isinstance(asyncio.run(abandon(events.log.close_async())), thalweg.LostError):
                self.assertRaises(thalweg.LostError, events.log.close)
        events.log.close()

    def test_closing_a_reader_or_a_read_only_log_ends_its_wait(self):
        async def check(reader, close):
            waiting = asyncio.create_task(anext(reader))
            self.assertFalse((await asyncio.wait([waiting], timeout=0.02))[0])
            await close()
            with self.assertRaises(thalweg.ClosedError):
                await waiting

        events, log = self.open(), thalweg.open(self.data, read_only=True)
        for reader in events.tail(), thalweg.open_reader(self.data, "events"):
            asyncio.run(check(reader, reader.close_async))
        asyncio.run(check(log.partition("events").tail(), log.close_async))
        events.append("a", "b")
        with events.read() as reader:
            next(reader)
        self.assertRaises(thalweg.ClosedError, reader.next)

    def test_a_second_opening_says_that_this_process_has_the_log(self):
        self.open()
        with self.assertRaisesRegex(thalweg.LockedError, rf"already open in this process \({os.getpid()}\)"):
            self.open()


class Frames(Case):
    def test_exit_is_clean_while_a_daemon_thread_reports_progress(self):
        self.python("""if True:
            import threading, time, thalweg
            log, has_begun = thalweg.open("data", small=True), threading.Event()
            log.partition("events", create=True).append("a")

            def report(progress):
                has_begun.set()
                while True:
                    time.sleep(0)

            threading.Thread(target=lambda: log.backup("backup", progress=report), daemon=True).start()
            has_begun.wait()""")

    def test_no_python_runs_below_a_native_call(self):
        native, below = [], []

        def trace(frame, event, function):
            owner = getattr(function, "__self__", None)
            if event == "call" and native:
                below.append((native[-1], frame.f_code.co_name))
            elif event.startswith("c_") and (owner is thalweg._native or type(owner) in classes):
                native.append(function.__name__) if event == "c_call" else native.pop()

        classes = [it for it in vars(thalweg._native).values() if isinstance(it, type)]
        gc.disable()
        self.addCleanup(gc.enable)
        self.addCleanup(sys.setprofile, None)
        sys.setprofile(trace)
        events = self.open()
        with events.appender(4096) as appender:
            for _ in range(10):
                appender.append(memoryview(bytes(1000)))
        self.assertRaises(thalweg.ConflictError, events.append, "a", expected_offset=0)
        events.log.backup(self.folder / "backup", progress=lambda _: None)
        thalweg.restore(self.folder / "backup", self.folder / "restored", progress=lambda _: None)
        with thalweg.open_named_reader(self.data, "events", self.folder / "positions", "name") as reader:
            next(reader)
        sys.setprofile(None)
        self.assertEqual(below, [])

    def test_the_import_leaves_the_slow_modules_for_later(self):
        program = """if True:
            import sys
            before = set(sys.modules)
            import thalweg
            print({"asyncio", "json", "logging", "signal"} & set(sys.modules) - before)"""
        # -S keeps other packages from importing those first, but also hides an installed module.
        folder = os.path.dirname(thalweg.__path__[0])
        output = subprocess.check_output([sys.executable, "-S", "-c", program], cwd=folder, text=True)
        self.assertEqual(output, "set()\n")
