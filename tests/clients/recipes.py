"""Runs the recipes of docs/embed/tiering.md against a directory and MinIO, through kills and an outage.

    bindings/python/tests/with-module target/debug target/polars/bin/python3 tests/clients recipes --thalweg -

It needs polars, the checkout's Python module, and MinIO, which `tests/install/stores` puts below --stores.
"""

import logging
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from datetime import datetime, timezone
from functools import partial
from pathlib import Path

import polars
import thalweg
from bucket import minio
from harness.files import unpacked
from harness.runner import Suite, options, run_suites, workspace
from harness.store_proxy import ERROR, StoreProxy
from rig import spawn, until

EXAMPLES = Path(__file__).resolve().parents[2] / "bindings/python/examples"
KEY_ID, SECRET = "recipes-key-id", "recipes-secret-key"
soon = partial(until, pause_max=0.1)


class Program:
    """A run of a recipe. Its output goes to files, so it never waits for the test."""

    def __init__(self, site, *arguments):
        name = f"{len(site.programs)}-{arguments[1]}"
        self.out, self.err = site.folder / f"{name}.out", site.folder / f"{name}.err"
        with self.out.open("wb") as out, self.err.open("wb") as err:
            command = [sys.executable, EXAMPLES / arguments[0], *arguments[1:]]
            self.process = spawn(command, cwd=site.folder, stdin=subprocess.PIPE, stdout=out, stderr=err)
        self.is_ended, self.sent = False, 0
        site.programs.append(self)

    def check_alive(self):
        assert self.is_ended or self.process.poll() is None, f"{self.err.name}: {self.err.read_text()}"

    def lines(self):
        self.check_alive()
        return self.out.read_text().split("\n")[:-1]

    def await_lines(self, count):
        soon(f"{count} lines in {self.out.name}", lambda: len(self.lines()) >= count)
        return self.lines()

    def send(self, lines):
        self.process.stdin.write("".join(f"{line}\n" for line in lines).encode())
        self.process.stdin.flush()
        self.sent += len(lines)

    def ask(self, *lines):
        self.send(lines)
        return self.await_lines(self.sent)[-len(lines):]

    def kill(self):
        self.is_ended = True
        self.process.kill()
        assert self.process.wait() == -signal.SIGKILL, f"{self.err.name}: {self.err.read_text()}"
        return self.lines()

    def finish(self):
        self.is_ended = True
        self.process.stdin.close()
        soon(f"the end of {self.out.name}", lambda: self.process.poll() is not None)
        assert self.process.returncode == 0, f"{self.err.name}: {self.err.read_text()}"
        return self.lines()


class Site:
    """A working directory with a store."""

    def __init__(self, _, folder):
        self.folder, self.programs, self.cleanup = Path(folder), [], ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for program in self.programs:
            program.process.kill()
            program.process.wait()
        self.cleanup.close()

    def use_directory(self):
        self.objects, self.proxy = self.folder / "the bucket", None
        self.store = str(self.objects)
        self.objects.mkdir()

    def use_bucket(self, bucket, objects):
        self.objects, self.proxy = objects / self.folder.name, StoreProxy(bucket.port)
        self.cleanup.callback(self.proxy.close)
        self.store = f"s3://bucket/{self.folder.name}?endpoint=http://127.0.0.1:{self.proxy.port}"

    @contextmanager
    def outage(self):
        """MinIO fails every request, and a directory every write."""
        drafts = self.objects / ".drafts"
        if self.proxy:
            self.proxy.injected.clear()
            self.proxy.set_rule(lambda _: ERROR)
        else:
            assert drafts.is_dir()
            # The writer creates a missing folder again, so a file takes its place.
            soon("the outage", lambda: shutil.rmtree(drafts, True) or drafts.touch() or drafts.is_file())
        yield
        if self.proxy:
            self.proxy.set_rule(None)
        else:
            drafts.unlink()
            drafts.mkdir(exist_ok=True)

    def await_refusal(self):
        self.until("a failed request", lambda: not self.proxy or self.proxy.injected)

    def create_with_small_files(self, name):
        """A default WAL file would hold all of a test's records, and be sealed after ten minutes."""
        thalweg.open(self.folder / name, small=True).close()

    def start(self, *arguments):
        return Program(self, *arguments)

    def check_alive(self):
        for program in self.programs:
            program.check_alive()

    def until(self, what, look):
        return soon(what, lambda: self.check_alive() or look())

    def check_no_credentials(self):
        for folder in self.folder, self.objects:
            assert not found_in(folder, f"{KEY_ID}|{SECRET}"), f"a credential is in {folder}"


def found_in(folder, pattern):
    """The matches in all files below a folder, and in their names."""
    found, pattern = set(), re.compile(pattern.encode())
    for root, _, names in os.walk(folder):
        for path in (Path(root, name) for name in names):
            try:
                found.update(pattern.findall(unpacked(path)), pattern.findall(bytes(path)))
            except FileNotFoundError:
                continue
    return {it.decode() for it in found}


TICKS = 12_000
#: Long, so that few ticks fill many WAL files.
SYMBOLS = [letter * 1000 for letter in "ABC"]


def the_tick_recorder_loses_nothing(site):
    # Two seconds apart, so most of them are hours old.
    first_ms = (int(time.time()) - 2 * TICKS) * 1000
    ticks = [(first_ms + 2000 * n, SYMBOLS[n % 3], f"{100_000 + n}.25") for n in range(TICKS)]
    feed = [" ".join(map(str, tick)) for tick in ticks]

    def restart(recorder, fed):
        """Kills the recorder, and sends the next one the ticks before `fed` that it lacks."""
        confirmed = int(recorder.kill()[-1])
        recorder = site.start("ticks.py", "record", site.store)
        assert confirmed <= (end := int(recorder.await_lines(1)[0])) <= fed, (confirmed, end)
        recorder.send(feed[end:fed])
        return recorder

    site.create_with_small_files("market")
    recorder = site.start("ticks.py", "record", site.store)
    assert recorder.await_lines(1) == ["0"]
    follower, view = site.start("ticks.py", "follow"), thalweg.open(site.folder / "market", read_only=True)
    partition = view.partition("ticks")
    recorder.send(feed[:1000])
    follower.await_lines(100)
    followed = [follower.kill()]
    recorder.send(feed[1000:4000])
    recorder = restart(recorder, 4000)

    with site.outage():
        recorder.send(feed[4000:8000])
        site.until("appends during the outage", lambda: partition.get(7999))
        site.await_refusal()
        recorder = restart(recorder, 8000)
        warning = "500 Internal Server Error"
        site.until("a warning in the logger", lambda: not site.proxy or warning in recorder.err.read_text())
        recorder.send(feed[8000:9000])
        site.until("appends after a start during the outage", lambda: partition.get(8999))
    # These are all over an hour old, so no later tick can keep their segment on disk.
    recorder.send(feed[9000:10_000])
    site.until("the old ticks", lambda: partition.get(9999))
    site.until("old ticks leave the disk", lambda: partition.describe_store().local_start > 5000)
    prices_on_disk = partial(found_in, site.folder / "market", r"1\d{5}\.25")
    site.until("their files go", lambda: len(prices_on_disk()) < 8000)
    recorder.send(feed[10_000:])

    # The follower's position is now only in the store.
    follower = site.start("ticks.py", "follow")
    follower.await_lines(100)
    followed.append(follower.kill())
    follower = site.start("ticks.py", "follow")
    printed = [f"{n} {ms} b'{symbol}' b'{price}'" for n, (ms, symbol, price) in enumerate(ticks)]
    site.until("the last tick", lambda: printed[-1] in followed[1][-1:] + follower.lines()[-1:])
    end = 0
    for lines in filter(None, [*followed, follower.kill()]):
        # A kill may repeat the tick whose position was not stored yet.
        assert end - 1 <= (start := int(lines[0].split()[0])) <= end, (start, end)
        end = start + len(lines)
        assert lines == printed[start:end], f"the ticks {start}..{end} differ"
    assert end == TICKS and recorder.finish()[-1] == str(TICKS)
    prices = polars.DataFrame(partition)["value"].to_list()
    assert prices == [price.encode() for *_, price in ticks], "the frame of both places differs"
    view.close()

    with thalweg.open_archive(site.store) as archive:
        records = archive.partition("ticks").read()
        stored = [(it.timestamp_ms, it.key.decode(), it.value.decode()) for it in records]
    assert stored == ticks, "the store's ticks differ"
    times = (datetime.fromtimestamp(ticks[n][0] / 1000, timezone.utc).isoformat() for n in (1800, 5400))
    expected = [f"{SYMBOLS[n]},1200,{101_800 + n}.25,{105_397 + n}.25,{105_397 + n}.25" for n in range(3)]
    assert site.start("ticks.py", "query", site.store, *times).finish()[1:] == expected
    site.check_no_credentials()


EVENTS = 120


def the_event_store_loses_nothing_and_erases_a_customer(site):
    def value(customer, version):
        """Long, so that few events fill many WAL files."""
        return f"{customer}-value-{version}-".ljust(30_000, ".")

    def requests(start, end):
        return [f"set {account} {n} request-{n} key-{n % 5} {value(customer, n)}"
                for n in range(start, end) for customer, account in accounts.items()]

    def versions(start, end):
        return [str(n + 1) for n in range(start, end) for _ in accounts]

    def restart(server, start, end):
        """Kills the server among these requests, and retries them all, as if each had timed out."""
        answered = server.sent
        server.send(requests(start, end))
        confirmed = server.kill()[answered:]
        assert confirmed == versions(start, end)[:len(confirmed)], confirmed
        with thalweg.open(site.folder / "events", read_only=True) as log:
            ends = [log.partition(account).last(1)[0].offset + 1 for account in accounts.values()]
        assert sum(ends) >= start * len(accounts) + len(confirmed), (ends, confirmed)
        server = site.start("accounts.py", "serve", site.store)
        assert server.ask(*requests(start, end)) == versions(start, end)
        return server

    def check_shown(*customers):
        latest = range(EVENTS - 5, EVENTS)
        shown = [f"b'{accounts[it]}/key-{n % 5}' b'{value(it, n)}'" for it in customers for n in latest]
        assert sorted(site.start("accounts.py", "show").finish()) == sorted(shown), "the projection differs"

    site.create_with_small_files("events")
    server = site.start("accounts.py", "serve", site.store)
    accounts = {"alice": server.ask("open")[0]}
    projector = site.start("accounts.py", "project")
    accounts["bob"] = server.ask("open")[0]
    alice, bob = accounts.values()
    assert server.ask(*requests(0, 10)) == versions(0, 10)
    projector.await_lines(2)
    projector.kill()
    server = restart(server, 10, 40)
    with site.outage():
        assert server.ask(*requests(40, 80)) == versions(40, 80)
        site.await_refusal()
    server = restart(server, 80, EVENTS - 1)
    # The last event stays in the WAL, so retention can drop every segment of its stream.
    assert server.ask(*requests(EVENTS - 1, EVENTS)) == versions(EVENTS - 1, EVENTS)
    with thalweg.open(site.folder / "events", read_only=True) as log:
        site.until("old events leave the disk", lambda: log.partition(bob).describe_store().local_start > 40)
    # These need the events in the store.
    assert server.ask(*requests(0, 1)) == ["1", "1"]
    assert server.ask(f"set {alice} 0 another key-0 lost-race")[0].startswith("ConflictError")

    projector = site.start("accounts.py", "project")
    site.until("the projection", lambda: {f"{alice} {EVENTS}", f"{bob} {EVENTS}"} <= {*projector.lines()})
    check_shown("alice", "bob")
    places = [site.folder / "events", site.folder / "projection", site.objects]
    assert all(found_in(place, "alice-value") for place in places)

    with site.outage():
        server.send([f"erase {alice}"])
        site.until("the deletion", lambda: f"{alice} erased" in projector.lines())
        site.await_refusal()
        assert "erased" not in server.kill(), "the erasure has succeeded without the store"
    projector.kill()
    server, projector = site.start("accounts.py", "serve", site.store), site.start("accounts.py", "project")
    # The first attempt has deleted the stream, and this one completes its erasure.
    assert server.ask(f"erase {alice}")[0].startswith("NotFoundError")
    for late in requests(0, 1)[0], requests(EVENTS, EVENTS + 1)[0]:
        assert server.ask(late)[0].startswith("NotFoundError"), "a late request has refilled the stream"
    for place in places:
        assert not found_in(place, "alice-value"), f"the erased customer is in {place}"
    assert not found_in(places[0], alice) | found_in(places[2], alice), "the erased account's name remains"
    check_shown("bob")

    server.finish()
    with thalweg.open_archive(site.store) as archive:
        assert archive.partitions() == [bob]
        stored = [record.value.decode() for record in archive.partition(bob).read()]
    assert stored == [value("bob", n) for n in range(EVENTS)], "the other customer's events differ"
    site.check_no_credentials()


def the_event_store_and_its_projection_go_on_after_a_lost_disk(site):
    def shown():
        return site.start("accounts.py", "show").finish()

    server = site.start("accounts.py", "serve", site.store)
    alice, bob, carol = server.ask("open", "open", "open")
    assert server.ask(f"set {alice} 0 first plan uploaded", f"erase {carol}") == ["1", "erased"]
    assert server.ask(f"erase {alice}-mistyped")[0].startswith("NotFoundError")
    server.finish()
    server, projector = site.start("accounts.py", "serve", site.store), site.start("accounts.py", "project")
    assert server.ask(f"set {alice} 0 first plan uploaded") == ["1"]
    with site.outage():
        assert server.ask(f"set {alice} 1 second card lost") == ["2"]
        site.until("the projection", lambda: f"{alice} 2" in projector.lines())
        server.kill()
        projector.kill()
    assert len(shown()) == 2

    shutil.rmtree(site.folder / "events")
    server = site.start("accounts.py", "serve", site.store)
    assert server.ask(f"set {bob} 0 third plan recovered") == ["1"]
    projector = site.start("accounts.py", "project")
    site.until("the new projection", lambda: {f"{alice} 1", f"{bob} 1"} <= {*projector.lines()})
    assert {*shown()} == {f"b'{alice}/plan' b'uploaded'", f"b'{bob}/plan' b'recovered'"}


def a_second_worker_is_told_what_to_do(site):
    site.start("accounts.py", "serve", site.store).ask("open")
    second = site.start("accounts.py", "serve", site.store)
    second.is_ended = True
    assert second.process.wait() == 1
    assert re.search("LockedError: .* open the log as shared", said := second.err.read_text()), said


def main():
    asked = options(__doc__).parse_args()
    logging.getLogger("thalweg").addHandler(logging.NullHandler())
    os.environ.update(MINIO_ROOT_USER=KEY_ID, MINIO_ROOT_PASSWORD=SECRET)
    recipes = [the_tick_recorder_loses_nothing, the_event_store_loses_nothing_and_erases_a_customer,
               the_event_store_and_its_projection_go_on_after_a_lost_disk]
    with workspace() as folder, minio(asked.stores, folder, "the recipes with MinIO") as bucket:
        os.environ.update(AWS_ACCESS_KEY_ID=KEY_ID, AWS_SECRET_ACCESS_KEY=SECRET)
        in_bucket = partial(Site.use_bucket, bucket=bucket, objects=folder / "store/bucket")
        suites = [Suite([test], in_bucket, "MinIO") for test in recipes if bucket]
        suites += [Suite([test], Site.use_directory, "directory") for test in recipes]
        suites += [Suite([a_second_worker_is_told_what_to_do], Site.use_directory)]
        run_suites(asked, folder, suites, Site, together=len(suites))


main()
