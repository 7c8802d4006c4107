"""Reads every metric from a cluster of two nodes that has a topic in each storage mode, and a group."""

import re
import time

from cluster_scenario import configure
from rig import TIMEOUT_SECONDS, Cluster, get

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


def scrape(rig: Cluster) -> dict[str, list[str]]:
    """Scrapes the nodes until each metric has had a series on one of them."""
    names: set[str] = set()
    rows: dict[str, list[str]] = {}
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        scraped = [parse(get(rig.admin_addresses[node], "/metrics").body) for node in rig.running]
        for found in scraped:
            names |= found.keys()
            rows |= {name: row for name, row in found.items() if row}
        if all(scraped) and names == rows.keys():
            return dict(sorted(rows.items()))
        time.sleep(0.2)
    raise SystemExit(f"extend the workload in {__file__}, which gives no series to {names - rows.keys()}")


def observe(rig: Cluster) -> dict[str, list[str]]:
    configure(rig)
    rig.common.append("tier.upload_age_max_ms=100")
    rig.init()
    rig.add(2, "--no-rebalance")
    *succeeding, failing = WORKLOAD.strip().splitlines()
    for line in succeeding:
        rig.run(*line.split())
    rig.run(*failing.split(), codes=(1,))
    return scrape(rig)
