"""Reads every metric from a cluster of two nodes that has a topic in each storage mode, and a group."""

import re
import time
from contextlib import ExitStack

from cluster_scenario import ADMIN, RAFT, WAL, free_port, node_flags
from sandbox import TIMEOUT_S, Sandbox
from scenario import get

#: A record of tomorrow holds retention back. The last line fails, which gives the counter of errors a series.
WORKLOAD = f"""
topic create local --partitions 2 --replication-factor 2
topic create hybrid --storage-mode hybrid
topic create diskless --storage-mode diskless
topic create tiered --set remote.storage.enable=true
topic produce local a
topic produce local b --timestamp @{int(time.time()) + 86_400}
topic produce hybrid a
topic produce diskless a
topic produce tiered a
group reset-offsets billing --topic local --to earliest --yes
topic describe missing
"""


def parse(text: str) -> dict[str, list[str] | None]:
    """The type, labels and help of each metric. A metric without a series does not show its labels."""
    rows: dict[str, list[str] | None] = {}
    family = re.compile(r"# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n((?:(?!# HELP).*\n)*)")
    for name, meaning, kind, rest in family.findall(text):
        series = re.search(r"^\w+(\{.*\})? ", rest, re.M)
        labels = [f"`{it}`" for it in re.findall(r'(\w+)="', series[0] if series else "") if it != "le"]
        rows[name + "_total" * (kind == "counter")] = [kind, ", ".join(labels), meaning] if series else None
    return rows


def scrape(ports: list[int]) -> dict[str, list[str]]:
    """Scrapes the nodes until each metric has had a series on one of them."""
    names: set[str] = set()
    rows: dict[str, list[str]] = {}
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        scraped = [parse(get(f"http://127.0.0.1:{port + ADMIN}", "/metrics")[2]) for port in ports]
        for found in scraped:
            names |= found.keys()
            rows |= {name: row for name, row in found.items() if row}
        if all(scraped) and names == rows.keys():
            return dict(sorted(rows.items()))
        time.sleep(0.2)
    raise SystemExit(f"extend the workload in {__file__}, which gives no series to {names - rows.keys()}")


def observe(sandbox: Sandbox) -> dict[str, list[str]]:
    (sandbox.folder / "cluster-bucket").mkdir()
    sandbox.env["THALWEG_LOG"] = "off"  # node 2 may still be starting when it is added
    ports: list[int] = []
    with ExitStack() as nodes:
        for node in 1, 2:
            ports.append(free_port())
            flags = node_flags(sandbox, node, ports[-1]) + " --set tier.upload_age_max_ms=100"
            if node == 1:
                sandbox.json(f"cluster init {flags}")
            process = nodes.enter_context(sandbox.background(sandbox.thalweg, "serve", *flags.split()))
            nodes.callback(process.kill)
            assert process.stdout
            if node == 1 and not process.stdout.readline():  # the second is ready only once it is added
                raise SystemExit("`thalweg serve` did not start")
        sandbox.env["THALWEG_BROKER"] = f"127.0.0.1:{ports[0]}"
        kafka, wal, raft = (f"127.0.0.1:{ports[1] + distance}" for distance in (0, WAL, RAFT))
        sandbox.json(f"cluster add-node 2 --kafka {kafka} --wal {wal} --raft {raft} --no-rebalance")
        *succeeding, failing = WORKLOAD.strip().splitlines()
        for line in succeeding:
            sandbox.json(line)
        sandbox.json(failing, codes=(1,))
        return scrape(ports)
