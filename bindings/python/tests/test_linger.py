"""What ends a linger. The engine's tests check the same on a simulated clock."""

import asyncio
import time

from case import Case

LINGER_S = 1


class Linger(Case):
    def test_an_appender_commits_when_it_is_flushed_full_or_closed(self):
        events = self.open(settings={"group.linger_us": LINGER_S * 1_000_000})
        rounds = 20
        for flush in (
            lambda appender: appender.flush(),
            lambda appender: asyncio.run(appender.flush_async()),
            lambda appender: [appender.append(bytes(1500)) for _ in range(3)],
            lambda appender: appender.close(),
            lambda _: events.flush(),
        ):
            start = time.monotonic()
            for _ in range(rounds):
                with events.appender(4096) as appender:
                    offset = appender.append("record")
                    flush(appender)
                    appender.wait(offset)
            # Rounds that wait out the linger cannot be this fast, and the others have seconds to spare.
            self.assertLess(time.monotonic() - start, rounds * LINGER_S)
