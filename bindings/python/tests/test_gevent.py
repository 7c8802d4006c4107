"""Waits in a program that gevent has patched, as a worker of gunicorn is."""

import textwrap

from case import Case

PRELUDE = """
import gevent.monkey; gevent.monkey.patch_all()
import fcntl, os, signal, sys, gevent, thalweg
log = thalweg.open("data", small=True)
events = log.partition("events", create=True)
"""


class Greenlets(Case):
    def patched(self, program):
        return self.python(PRELUDE + textwrap.dedent(program))

    def test_every_kind_of_reader_waits_for_another_greenlet(self):
        program = """
            viewed = thalweg.open("data", read_only=True).partition("events")
            named = thalweg.open_named_reader("data", "events", "positions", "name")
            readers = [events.tail(), viewed.tail(), thalweg.open_reader("data", "events"), named]
            for reader in readers:
                try:
                    reader.next(0.01)
                except TimeoutError:
                    with gevent.Timeout(0.01, False):
                        next(reader)
            waiting = [gevent.spawn(next, reader) for reader in readers]
            gevent.spawn(events.append, "job")
            print([greenlet.get().value for greenlet in waiting])"""
        self.assertEqual(self.patched(program), f"{[b'job'] * 4}\n")

    def test_an_opening_and_an_appender_wait_for_another_greenlet(self):
        program = """
            os.mkdir("other")
            holder = open("other/LOCK", "w")
            fcntl.flock(holder, fcntl.LOCK_EX)
            gevent.spawn(holder.close)
            thalweg.open("other", small=True).close()
            with events.appender(4096) as appender:
                gevent.spawn(lambda: [appender.append(bytes(1000)) for _ in range(20)])
                print(appender.wait(19))
            print(log.backup("backup", progress=lambda _: gevent.sleep(0)).total_bytes > 0)"""
        self.assertEqual(self.patched(program), "20\nTrue\n")

    def test_greenlets_share_their_syncs_and_one_descriptor(self):
        program = """
            def descriptors():
                return len(os.listdir("/proc/self/fd"))

            before, waiting = descriptors(), [gevent.spawn(next, events.tail()) for _ in range(200)]
            gevent.sleep(0)
            print(descriptors() - before < 20)
            appends = [gevent.spawn(events.append, str(n)) for n in range(200)]
            print([it.get() for it in appends] == [*range(200)], {it.get().offset for it in waiting})
            print(log.metrics()["groups_by_callers"])"""
        self.assertEqual(self.patched(program), "True\nTrue {0}\n0\n")

    def test_a_forked_child_leaves_its_parents_waits_and_has_its_own(self):
        program = """
            def follow(reader):
                try:
                    return next(reader).value
                except thalweg.ClosedError:
                    return "closed"

            waiting = gevent.spawn(follow, events.tail())
            gevent.sleep(0)
            if (child := os.fork()) == 0:
                print(waiting.get(), follow(thalweg.open_reader("data", "events")))
                sys.exit()
            events.append("job")
            print(os.waitpid(child, 0)[1], waiting.get())"""
        self.assertEqual(self.patched(program), "closed b'job'\n0 b'job'\n")

    def test_the_hub_itself_can_close_a_log(self):
        program = """
            gevent.get_hub().loop.run_callback(log.close)
            try:
                next(events.tail())
            except thalweg.ClosedError:
                print("closed")"""
        self.assertEqual(self.patched(program), "closed\n")

    def test_a_read_that_may_not_wait_gets_the_records_of_another_process(self):
        program = """
            events.append("a", "b", "c")
            reader = thalweg.open_reader("data", "events", "earliest")
            print([reader.next(0).offset for _ in range(3)])"""
        self.assertEqual(self.patched(program), "[0, 1, 2]\n")

    def test_a_log_opens_if_only_threads_are_patched(self):
        program = PRELUDE.replace("patch_all()", "patch_all(time=False)") + "print(events.append('a'))"
        self.assertEqual(self.python(program), "0\n")
