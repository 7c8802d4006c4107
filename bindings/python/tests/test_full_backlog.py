"""A log whose upload backlog has filled its disk. Each test mounts a small disk in a process of its own."""

import subprocess
import sys

from case import Case

DEVICE = """
import contextlib, os, time, thalweg
assert os.system("mount -t tmpfs -o size=16m tmpfs data") == 0
settings = {"segment.check_interval_ms": 10, "tier.upload_age_max_ms": 100}
log = thalweg.open("data", store="store", small=True, settings=settings)
events = log.partition("events", create=True, settings={"tiered": True, "retention.bytes_max": 1})

def append():
    try:
        events.append(bytes(100_000))
    except thalweg.FullError as error:
        return str(error)

def until(holds):
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline, log.store_status()
        time.sleep(0.01)

def take_the_rest():
    with contextlib.suppress(OSError), open("data/filler", "ab", buffering=0) as filler:
        while True:
            filler.write(bytes(4096))

def fill():
    append()
    log.upload()
    # The store refuses all uploads.
    os.rename("store/segment", "store/away")
    open("store/segment", "w").close()
    until(lambda: "wait for upload to file://" in (append() or "") and "segment" in (append() or ""))

def end_outage():
    os.remove("store/segment")
    os.rename("store/away", "store/segment")
"""


class FullBacklog(Case):
    def run_device(self, program):
        isolated = ["unshare", "--mount"]
        if subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode:
            return print("!! NOT RUN: a full backlog in Python (it needs a mount namespace)", file=sys.stderr)
        self.data.mkdir()
        command = [*isolated, sys.executable, "-c", DEVICE + program]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        return self.assertEqual(done.returncode, 0, done.stderr[-3000:])

    def test_appends_resume_after_the_outage_even_if_no_byte_is_free(self):
        self.run_device("""if True:
            fill()
            take_the_rest()
            end_outage()
            until(lambda: append() is None)
            log.upload()
            assert [it.offset for it in events.read()] == list(range(events.flush()))""")

    def test_a_trim_frees_the_disk_during_the_outage(self):
        self.run_device("""if True:
            fill()
            take_the_rest()
            start = events.flush() - 1
            events.trim(start)
            until(lambda: append() is None)
            end_outage()
            log.upload()
            assert next(thalweg.open_archive("store").partition("events").read()).offset == start""")

    def test_a_log_that_has_uploaded_from_a_full_disk_still_owns_its_store(self):
        self.run_device("""if True:
            ticks = log.partition("ticks", create=True)
            log.upload()
            take_the_rest()
            for _ in range(50):
                ticks.append("tick")
                log.upload()
            log.close()
            os.remove("data/filler")
            with thalweg.open("data", small=True) as log:
                assert log.partition("ticks").append("tick") == 50""")

    def test_an_erasure_says_that_the_disk_is_full(self):
        self.run_device("""if True:
            append(), append()
            log.upload()
            events.trim(1)
            take_the_rest()
            with contextlib.suppress(thalweg.FullError):
                log.erase()
                raise AssertionError("it has found space")""")
