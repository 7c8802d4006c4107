"""Spreads the cases of the contract over its hosts, as nextest filters. Area `engine` runs every pair."""

import re
from itertools import cycle
from pathlib import Path

SOURCE = (Path(__file__).parents[1] / "engine/contract/mod.rs").read_text()
CASES = re.findall(r"^ +\w+::(\w+)$", SOURCE, re.M)
HOSTS = re.findall(r"^contract!\((\w+)\);$", SOURCE, re.M)
#: These run every case: the simulated disk, the default backend, and several shards.
MAIN_HOSTS = ("sim", "uring", "three_threads")
assert CASES and set(MAIN_HOSTS) < set(HOSTS), "the layout of tests/engine/contract/mod.rs has changed"


def spread(hosts: list[str]) -> str:
    """Keeps each case on one of these hosts, and every other test."""
    pairs = "|".join(f"{host}::{case}" for host, case in zip(cycle(hosts), CASES))
    return f"(not test(/^contract::({'|'.join(hosts)})::/) | test(/^contract::({pairs})$/))"


IN_CI = spread([host for host in HOSTS if host not in MAIN_HOSTS])
ON_XFS = spread([host for host in HOSTS if host != "sim"])
