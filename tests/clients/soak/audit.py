"""The soak test's check of records. It remembers a write only until the reader has passed it."""

import threading
import time
from collections import deque
from dataclasses import dataclass, field

#: A write is in doubt from its request, or its transaction's commit, until the response.
OPEN, IN_DOUBT, ACKNOWLEDGED, ABORTED = "open", "in doubt", "acknowledged", "aborted"


@dataclass
class Write:
    """A record, or a transaction with one record in each of its partitions."""

    number: int
    partitions: list
    state: str
    was_read: bool = False
    was_skipped: bool = False
    began: float = field(default_factory=time.monotonic)


class Audit:
    """The writes to a partition have rising numbers. A record may be read before it is acknowledged."""

    def __init__(self, partitions, fail):
        self.unread, self.fail, self.lock = {it: deque() for it in partitions}, fail, threading.Lock()

    def begin(self, number, partitions, state):
        write = Write(number, partitions, state)
        with self.lock:
            for partition in partitions:
                self.unread[partition].append(write)
        return write

    def update(self, write, state):
        with self.lock:
            write.state = state
            self.check(write)

    def read(self, partition, number):
        with self.lock:
            unread, write = self.unread[partition], None
            while unread and unread[0].number <= number:
                write = unread.popleft()
                write.was_read |= write.number == number
                write.was_skipped |= write.number < number
                self.check(write)
            if write is None or write.number != number:
                self.fail("a record was repeated, reordered or never sent", (partition, number))

    def check(self, write):
        if write.was_read and write.state in (OPEN, ABORTED):
            self.fail("an uncommitted record was read", write)
        elif write.was_skipped and write.state == ACKNOWLEDGED:
            self.fail("an acknowledged record was lost", write)
        elif write.was_read and write.was_skipped:
            self.fail("a transaction was read in part", write)

    def overdue(self, seconds):
        """The partitions with an acknowledged record of this age that has not been read."""
        before = time.monotonic() - seconds
        with self.lock:
            return [partition for partition, unread in self.unread.items()
                    if any(it.state == ACKNOWLEDGED and it.began <= before for it in unread)]
