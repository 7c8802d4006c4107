"""A tick recorder, which keeps an hour on disk and everything in an object store.

    ticks.py record STORE             stores the lines `TIME_MS SYMBOL PRICE` of standard input
    ticks.py follow                   prints the ticks, and resumes where it was stopped
    ticks.py query STORE START END    prints each symbol's prices between two ISO times, on any machine

STORE is a directory, or a URL such as s3://market/ticks. Start `record` first, and `follow` in the same
directory. Each may be killed.
"""

import sys
from datetime import datetime

import thalweg

# The age of a tick counts from its time at the exchange.
TICKS: thalweg.Settings = {"tiered": True, "retention.age_max_ms": 3_600_000, "expire_by_timestamp": True}
# A lost disk loses about a second.
UPLOADS: thalweg.Settings = {"tier.upload_age_max_ms": 1000}


def record(store: str) -> None:
    """Prints how many ticks are durable. The feed starts with the tick of the first number."""
    with thalweg.open("market", store=store, share_tail=True, settings=UPLOADS) as log:
        with log.partition("ticks", create=True, settings=TICKS).appender() as appender:
            print(appender.end, flush=True)
            for line in sys.stdin:
                time_ms, symbol, price = line.split()
                if appender.append(price, key=symbol, timestamp_ms=int(time_ms)) % 1000 == 0:
                    print(appender.durable_end, flush=True)
            print(appender.flush(), flush=True)


def follow() -> None:
    """It reads the ticks that have left the disk from the store."""
    with thalweg.open_named_reader("market", "ticks", "positions", "follower") as reader:
        for tick in reader:
            print(tick.offset, tick.timestamp_ms, tick.key, tick.value, flush=True)
            reader.store(tick.offset + 1)


def query(store: str, start: str, end: str) -> None:
    import polars  # type: ignore[import-not-found, unused-ignore]

    with thalweg.open_archive(store) as archive:
        ticks = archive.partition("ticks")
        frame = polars.DataFrame(ticks.read(datetime.fromisoformat(start), until=datetime.fromisoformat(end)))
    price = polars.col("value").cast(polars.String).cast(polars.Float64)
    by_symbol = frame.group_by(symbol=polars.col("key").cast(polars.String))
    summary = by_symbol.agg(ticks=polars.len(), open=price.first(), high=price.max(), close=price.last())
    print(summary.sort("symbol").write_csv(), end="")


match sys.argv[1:]:
    case ["record", store]:
        record(store)
    case ["follow"]:
        follow()
    case ["query", store, start, end]:
        query(store, start, end)
    case _:
        sys.exit(__doc__)
