"""A log that several processes write."""

import http.client
import itertools
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing

import thalweg
from case import Case, guide, values


class Shared(Case):
    def test_a_guest_has_the_same_log_and_takes_over(self):
        owner = thalweg.open(self.data, small=True, shared=True)
        with owner, thalweg.open(self.data, small=True, shared=True) as guest:
            events = guest.partition("events", create=True)
            self.assertEqual((owner.is_guest, guest.is_guest, guest.partitions()), (False, True, ["events"]))
            events.append("first")
            guest.backup(self.folder / "backup")
            with self.assertRaisesRegex(thalweg.LockedError, "only the owner"):
                events.appender()
            with self.assertRaisesRegex(thalweg.LockedError, "the same store"):
                thalweg.open(self.data, small=True, shared=True, store=self.folder / "store")
            with self.assertRaisesRegex(thalweg.InvalidError, "shared must be"):
                thalweg.open(self.data, shared="yes")
            owner.close()
            events.append("second")
            self.assertEqual((guest.is_guest, values(events.read())), (False, [b"first", b"second"]))

    def test_a_takeover_goes_on_with_the_recorded_store(self):
        store = self.folder / "store"
        thalweg.open(self.data, small=True, store=store).close()
        owner, guest = (thalweg.open(self.data, small=True, shared=True) for _ in range(2))
        events = guest.partition("events", create=True)
        owner.close()
        events.append("uploaded")
        guest.close()
        with thalweg.open_archive(store) as archive:
            self.assertEqual(values(archive.partition("events").read()), [b"uploaded"])

    def test_the_guide_trims_only_what_all_consumers_have_read(self):
        with thalweg.open(self.data, small=True, shared=True) as log:
            orders = log.partition("orders", create=True)
            for _ in range(9):
                orders.append("order")
            for name, offset, start in ("billing", 7, 0), ("shipping", 4, 4):
                with thalweg.open_named_reader(self.data, "orders", self.folder / "positions", name, offset):
                    self.python(guide("Trim what was consumed"))
                self.assertEqual(next(iter(orders.read())).offset, start)

    def test_the_guides_web_service_loses_nothing_through_recycling_and_kills(self):
        (self.folder / "service.py").write_text(guide("Several processes"))
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        options = f"--workers 3 --max-requests 40 --bind fd://{listener.fileno()} --log-level error"
        command = [sys.executable, "-m", "gunicorn", *options.split(), "service:application"]
        environment = {**os.environ, "HOME": str(self.folder)}
        server = subprocess.Popen(command, cwd=self.folder, pass_fds=[listener.fileno()], env=environment)
        self.addCleanup(server.wait)
        self.addCleanup(server.terminate)
        acknowledged, failures, numbers = {}, [], itertools.count()

        def post(count):
            for number in itertools.islice(numbers, count):
                try:
                    with closing(http.client.HTTPConnection(*listener.getsockname(), timeout=120)) as client:
                        client.request("POST", "/", str(number))
                        acknowledged[int(client.getresponse().read())] = str(number).encode()
                except (OSError, ValueError, http.client.HTTPException) as error:
                    failures.append(error)

        def run(count, meanwhile):
            clients = [threading.Thread(target=post, args=[count]) for _ in range(3)]
            for client in clients:
                client.start()
            meanwhile()
            for client in clients:
                client.join()

        def kill_the_owner():
            time.sleep(0.05)
            pid = (self.data / "LOCK").read_text().split()[0].removeprefix("pid=")
            with open(f"/proc/{server.pid}/task/{server.pid}/children") as workers:
                if pid in workers.read().split():
                    try:
                        os.kill(int(pid), signal.SIGKILL)
                    except ProcessLookupError:
                        pass

        run(100, lambda: None)
        self.assertEqual((len(acknowledged), failures), (300, []))
        for _ in range(5):
            run(40, kill_the_owner)
        server.terminate()
        self.assertEqual(server.wait(), 0)
        with thalweg.open(self.data) as log:
            stored = values(log.partition("requests").read())
        self.assertEqual(len(stored), len(set(stored)))
        self.assertEqual({offset: stored[offset] for offset in acknowledged}, acknowledged)
        self.assertEqual(len(acknowledged) + len(failures), 900)
        self.assertLessEqual(len(failures), 5 * 3)
