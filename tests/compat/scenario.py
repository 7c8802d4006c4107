"""Uses the commands and a running broker as a script would, and notes the fields and metrics they return."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from listing import Fact
from rig import TIMEOUT_SECONDS, Cluster, get, until

ROUTES = "/ /page.css /page.js /icon.svg /overview /metrics /healthz /readyz /debug/latency".split()
EMPTY = ": empty"
RELEASED = Path(__file__).resolve().parent.parent / "golden/released"

LOG_COMMANDS = """
log create events --retention-bytes 1GiB --retention-age 7d
log append events --key k --header h=v one two three
log import events lines.txt
log export events exported.txt --format lines
log read events
log read events --subscription billing
log tail events -n 1
meta dump
dump --records
log trim events --before 1
log configure events --compact true --tombstone-age 1d
log describe events
log list
log create other
log delete other --yes
"""

#: These read the released data, whose contents do not depend on timing. One of its files is then corrupted.
FILE_COMMANDS = """
dump --data-dir log-data
dump --data-dir broker-data
verify --data-dir log-data
repair --data-dir log-data --dry-run
"""

BROKER_COMMANDS = """
topic alter orders --partitions 2 --set retention.ms=86400000
topic describe orders
topic describe orders --all
topic list
group reset-offsets billing --topic orders --to earliest --yes
group reset-offsets billing --topic orders:0 --shift-by 1 --dry-run
group reset-offsets billing --to-group billing --yes
group describe billing
group list
user create alice
user password alice
user list
acl add alice --allow read --topic orders
acl list
quota set --for-user alice --client-id app --producer-byte-rate 1MB --consumer-byte-rate 2MB
quota list
backup --progress none nightly
restore --progress none --data-dir restored backups/nightly
"""

CLEANUP_COMMANDS = """
topic create events
log forward events --once
topic produce orders --key k --header h=v one two
topic consume orders
topic trim orders --before earliest
acl remove alice --topic orders --yes
quota delete --for-user alice --client-id app --yes
user delete alice --yes
group delete billing --yes
topic create other
topic delete other --yes
"""

STORE_COMMANDS = """
tier status --from {bucket}
tier verify --from {bucket}
tier compact --from {bucket} --data-dir broker
tier gc --from {bucket} --data-dir broker --dry-run
recover --from {bucket} --data-dir recovered
tier begin --to {bucket}-2 --data-dir recovered
"""

#: These end with 1 if they dislike the host or the figures.
MEASURING_COMMANDS = """
probe --seconds 1 --sizes
doctor --all --root host
doctor --all --only clock-source --store {bucket}-3
doctor --fix --dry-run --root host --only huge-pages
doctor --fix --root host --only huge-pages
doctor undo --root host
doctor noise --seconds 1 --core {core}
doctor experiment --list --root host
doctor experiment pre-written --root host --on . --rounds 6 --seconds 0.01
bench append --quick --rounds 1 --seconds 0.02 --report report
bench compare report report
soak --minutes 0.02
"""


def fields(value: Any, path: str = "") -> Iterator[str]:
    """Each field of a JSON document with its type, or with `EMPTY` if it is null or an empty list."""
    if isinstance(value, dict):
        for name, child in value.items():
            # Capitalized names are data: the kinds of Kafka requests that happened to arrive.
            yield from fields(child, f"{path}.{'*' if name[0].isupper() else name}")
    elif value is None or value == []:
        yield f"field {path}{EMPTY}"
    elif isinstance(value, list):
        for child in value:
            yield from fields(child, f"{path}[]")
    else:
        kind = "boolean" if isinstance(value, bool) else "string" if isinstance(value, str) else "number"
        yield f"field {path}: {kind}"


def run_all(rig: Cluster, lines: str, codes: tuple[int, ...] = (0,)) -> Iterator[Fact]:
    places = {"bucket": f"file://{rig.folder}/bucket", "core": min(os.sched_getaffinity(0))}
    for line in lines.format(**places).strip().splitlines():
        command = " ".join(takewhile(lambda word: word[0] != "-", line.split()[:2]))
        for document in rig.run(*line.split(), codes=codes):
            kind = f" ({document['kind']})" if command == "dump" else ""
            yield from ((f"output of thalweg {command}{kind}", fact) for fact in fields(document))


def admin_facts(admin: str) -> Iterator[Fact]:
    for route in ROUTES:
        status, media_type, body = get(admin, route)
        yield f"route {route}", f"{status} {media_type}"
        if media_type == "application/json":
            yield from ((f"route {route}", fact) for fact in fields(json.loads(body)))
    metrics = get(admin, "/metrics").body
    yield from ((f"metric {name}", kind) for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", metrics, re.M))
    for name, labels in re.findall(r"^(\w+)(\{.*\})? ", metrics, re.M):
        yield f"metric {name}", "series"
        yield from ((f"metric {name}", f"label {label}") for label in re.findall(r'(\w+)="', labels))


def broker_facts(rig: Cluster) -> Iterator[Fact]:
    serve = f"""serve --json --data-dir broker --listen 127.0.0.1:0 --set admin.address=127.0.0.1:0
        --set store.url=file://{rig.folder}/bucket --set tier.upload_age_max_ms=200
        --set engine.threads.pin=false --set backup_dir=backups
        --set security.authorization=true --set security.super_users=["User:ANONYMOUS"]"""
    with rig.background(rig.thalweg, *serve.split()) as broker:
        assert broker.stdout
        ready = json.loads(broker.stdout.readline())
        yield from (("output of thalweg serve", fact) for fact in fields(ready))
        address, admin = ready["listeners"][0], urlsplit(ready["admin"]).netloc
        rig.env |= {"THALWEG_BROKER": address, "THALWEG_NEW_PASSWORD": "pencil"}
        yield from run_all(rig, "topic create orders --set remote.storage.enable=true")
        kcat = ["kcat", "-b", address, "-q"]
        subprocess.run([*kcat, "-P", "-t", "orders"], input=b"a\nb\n", timeout=TIMEOUT_SECONDS, check=True)
        subprocess.run([*kcat, "-C", "-t", "orders", "-e", "-f", ""], timeout=TIMEOUT_SECONDS, check=True)
        yield from run_all(rig, BROKER_COMMANDS)
        settings = rig.run("topic", "describe", "orders")[0]["settings"]
        yield from (("topic settings", setting["key"]) for setting in settings)
        rig.run("topic", "describe", "missing", codes=(1,))  # for the error metric
        with rig.background(*kcat, "-G", "billing", "orders"):
            until("the consumer has its partitions", lambda: "Stable" in str(rig.run("group", "list")))
            until("a segment is uploaded", lambda: any(rig.folder.glob("bucket/segment/*")))
            until("the page has figures", lambda: json.loads(get(admin, "/overview").body)["moments"])
            yield from run_all(rig, "group describe billing")
            yield from admin_facts(admin)
        until("the consumer has left", lambda: "Empty" in str(rig.run("group", "list")))
        yield from run_all(rig, CLEANUP_COMMANDS)


def file_facts(rig: Cluster) -> Iterator[Fact]:
    for archive in ("7fdd883.tar.xz", "e0d8571/raft.tar.xz", "e0d8571/cluster.tar.xz"):
        subprocess.check_call(["tar", "-xJf", RELEASED / archive, "--exclude=bucket"], cwd=rig.folder)
    yield from run_all(rig, "dump --data-dir raft-data\ndump --data-dir node-1")
    yield from run_all(rig, FILE_COMMANDS)
    with (rig.folder / "log-data/shard-1/0000000000000000.log").open("r+b") as file:
        file.seek(100_000)
        file.write(b"corrupt")
    yield from run_all(rig, FILE_COMMANDS, codes=(0, 1))


def observe(rig: Cluster) -> Iterator[Fact]:
    (rig.folder / "lines.txt").write_text("a\nb\n")
    # `doctor --root host` reads and changes this copy of a host's settings, never the real ones.
    huge_pages = "host/sys/kernel/mm/transparent_hugepage"
    for folder in (huge_pages, "host/proc/sys", "host/etc/tmpfiles.d", "bucket-2", "bucket-3"):
        (rig.folder / folder).mkdir(parents=True)
    (rig.folder / huge_pages / "enabled").write_text("always madvise [never]\n")
    yield from run_all(rig, LOG_COMMANDS)
    yield from file_facts(rig)
    yield from broker_facts(rig)
    yield from run_all(rig, STORE_COMMANDS)
    yield from run_all(rig, MEASURING_COMMANDS, codes=(0, 1))
