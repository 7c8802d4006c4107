"""An event store, with a stream for each account. Old events move to an object store.

    accounts.py serve STORE    responds to each line of standard input, as a server would to a request
    accounts.py project        keeps the latest value of each account's keys, in a log of its own
    accounts.py show           prints those values

STORE is an existing directory, or a URL such as s3://bank/accounts. Start `serve` first, and the others in
the same directory. On a new disk, `serve` recovers the accounts from the store. Each may be killed, and a
request that got no response may be sent again:

    open                                     creates an account, and responds with its name
    set ACCOUNT VERSION REQUEST KEY VALUE    appends an event if the account has VERSION events
    erase ACCOUNT                            removes the account from the disk and the store
"""

import sys
import uuid
from contextlib import suppress

import thalweg

STREAM: thalweg.Settings = {"tiered": True, "retention.bytes_max": 20_000}
# A lost disk loses about a second.
# After a lost disk, a recovery waits for two of the previous instance's checks of the store.
UPLOADS: thalweg.Settings = {"tier.upload_age_max_ms": 1000, "tier.check_interval_ms": 5000}


def open_account(log: thalweg.Log) -> str:
    """Only this creates a stream, and never with a former name. So no late retry refills an erased one."""
    return log.partition(f"account/{uuid.uuid4()}", create=True, settings=STREAM).name


def append(log: thalweg.Log, account: str, version: int, request: str, key: str, value: str) -> int:
    """Returns the new version. `request` is a unique id, by which a retry recognises its first attempt."""
    stream, headers = log.partition(account), [(b"request", request.encode())]
    try:
        stream.append(thalweg.NewRecord(value, key, headers), expected_offset=version)
    except thalweg.ConflictError:
        # A conflict is reported once the event that took the offset is durable.
        if (event := stream.get(version)) is None or event.headers != headers:
            raise
    return version + 1


def erase(log: thalweg.Log, account: str) -> str:
    """NotFoundError means that nothing is left of such an account: it is mistyped, or was erased before."""
    try:
        log.delete(account)
    finally:
        # A first attempt may have deleted the stream, and failed afterwards.
        log.erase()
    return "erased"


def respond(log: thalweg.Log, line: str) -> int | str:
    match line.split():
        case ["open"]:
            return open_account(log)
        case ["set", account, version, request, key, value] if version.isdecimal():
            return append(log, account, int(version), request, key, value)
        case ["erase", account]:
            return erase(log, account)
    raise thalweg.InvalidError("expected open, set or erase, with its arguments")


def serve(store: str) -> None:
    with thalweg.open("events", store=store, recover=True, settings=UPLOADS) as log:
        for line in sys.stdin:
            try:
                print(respond(log, line), flush=True)
            except thalweg.Error as error:
                print(f"{type(error).__name__}: {error}", flush=True)


def latest_values(partition: thalweg.Partition) -> dict[bytes, bytes]:
    values = {record.key: record.value for record in partition.read()}
    return {key: value for key, value in values.items() if key and value is not None}


def apply_events(log: thalweg.Log, reset: bool) -> None:
    """After a kill, it applies some events again, which leads to the same values."""
    with thalweg.open_prefix_reader("events", "account/", "positions", "latest", reset=reset) as reader:
        latest = log.partition("latest", create=True, settings={"compact": True})
        for event in reader:
            prefix = f"{event.partition}/".encode()
            if event.deleted:
                for key in latest_values(latest):
                    if key.startswith(prefix):
                        latest.append(thalweg.NewRecord(None, key))  # a tombstone
                log.erase(compact=True)
                print(event.partition, "erased", flush=True)
            else:
                changes = [thalweg.NewRecord(it.value, prefix + it.key) for it in event.records if it.key]
                latest.append(*changes)
                print(event.partition, event.records[-1].offset + 1, flush=True)
            reader.store()


def project() -> None:
    with thalweg.open("projection") as log:
        try:
            apply_events(log, reset=False)
        except thalweg.ConflictError:
            # The accounts were recovered or restored, so the values may come from events that are lost.
            with suppress(thalweg.NotFoundError):
                log.delete("latest")
            log.erase()
            apply_events(log, reset=True)


def show() -> None:
    with thalweg.open("projection", read_only=True) as log:
        for key, value in latest_values(log.partition("latest")).items():
            print(key, value)


match sys.argv[1:]:
    case ["serve", store]:
        serve(store)
    case ["project"]:
        project()
    case ["show"]:
        show()
    case _:
        sys.exit(__doc__)
