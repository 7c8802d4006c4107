"""The timeout of a close, its uploads, and the end of a worker process."""

import contextlib
import sys
import threading

import thalweg
from case import QUIET, Case, values

WORKERS = """
import concurrent.futures, multiprocessing, sys, threading, thalweg

def fill(appender):
    for _ in range(5000):
        appender.append(bytes(100))

def work(name):
    global appender
    log = thalweg.open(name, small=True, store=name + "-store")
    appender = log.partition("events", create=True, settings={"tiered": True}).appender()
    fill(appender)

def work_on_a_thread(name):
    work(name)
    threading.Thread(target=lambda: (threading.main_thread().join(), fill(appender))).start()

if __name__ == "__main__":
    context = multiprocessing.get_context(method := sys.argv[1])
    worker = context.Process(target=work_on_a_thread, args=[method])
    worker.start()
    worker.join()
    with concurrent.futures.ProcessPoolExecutor(1, context) as pool:
        pool.submit(work, method + "-pool").result()
"""


def uploaded(store: object) -> int:
    with thalweg.open_archive(str(store)) as archive:
        return len(values(archive.partition("events").read()))


class Closing(Case):
    def test_a_worker_process_stores_and_uploads_its_appenders_records(self) -> None:
        (self.folder / "workers.py").write_text(QUIET + WORKERS)
        for method in "fork", "forkserver", "spawn":
            command = [sys.executable, "workers.py", method]
            self.python(f"import subprocess; subprocess.check_call({command!r})")
            self.assertEqual(uploaded(self.folder / f"{method}-store"), 10_000, method)
            self.assertEqual(uploaded(self.folder / f"{method}-pool-store"), 5000, method)

    def test_the_store_gets_every_append_that_races_with_the_close(self) -> None:
        log = thalweg.open(self.data, small=True, store=self.folder / "store")
        events = log.partition("events", create=True, settings={"tiered": True})
        acknowledged = [events.append("first")]

        def work() -> None:
            with contextlib.suppress(thalweg.ClosedError):
                while True:
                    acknowledged.append(events.append("racing"))

        worker = threading.Thread(target=work)
        worker.start()
        log.close()
        worker.join()
        self.assertEqual(uploaded(self.folder / "store"), len(acknowledged))

    def test_no_timeout_loses_an_append_and_an_invalid_one_leaves_the_log_open(self) -> None:
        for runs, timeout in enumerate([0, 0.5, float("inf")]):
            log = thalweg.open(self.data, small=True)
            events = log.partition("events", create=True)
            for invalid in -1, float("nan"):
                self.assertRaises(thalweg.InvalidError, log.close, invalid)
            self.assertEqual(len(values(events.read())), runs)
            appender = events.appender()
            appender.append("buffered")
            log.close(timeout)
        self.assertEqual(len(values(self.open().read())), 3)
