#!/usr/bin/env python3
"""Checks that the commands, flags, settings, JSON fields, metrics and routes in interface.txt still work.

    tests/compat/interface.py [--release | --without-etcd] BINARY

The check needs kcat. Additions pass, and so do hidden aliases. With --release, a passing check adds to the
list what the binary has gained. --without-etcd is for a binary that lacks the feature `etcd`.
"""

import json
import os
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import cluster_scenario
import commands
import listing
import scenario
from listing import Fact
from rig import Cluster
from scenario import EMPTY

LIST = Path(__file__).resolve().with_name("interface.txt")

#: Gives a value to each setting that has none by default. `config show` opens none of these places.
SETTINGS = """
backup_dir = "backups"
client_threads = 1
engine.shards = 1
store.url = "file:///bucket"
[security]
super_users = ["User:admin"]
first_user = { name = "admin", password_file = "password" }
principal_mapping_rules = "DEFAULT"
[security.oauth]
jwks_url = "file:///jwks.json"
jwks_ca = "ca.pem"
jwks_token_file = "token"
issuer = "issuer"
audience = ["kafka"]
[cluster]
name = "production"
changing = ["security.super_users"]
rack = "a"
seeds = ["127.0.0.1:9192", "127.0.0.2:9192"]
advertised_host = "localhost"
feature_level_max = 3
tls = { ca = "ca.pem", certificate = "node.pem", key = "node.key" }
[[listeners]]
name = "clients"
address = "127.0.0.1:9092"
advertised = "localhost:9092"
tls = { certificate = "certificate.pem", key = "key.pem", client_ca = "roots.pem" }
"""
ETCD_SETTING = 'store.etcd = ["http://127.0.0.1:2379"]'


def assignments(value: Any, key: str = "") -> Iterator[str]:
    """Each setting of a configuration as an argument of --set."""
    if isinstance(value, dict):
        for name, child in value.items():
            yield from assignments(child, f"{key}.{name}" if key else name)
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        yield from assignments(value[0], f"{key}.0")
    elif value is not None:
        yield f"{key}={json.dumps(value)}"


def settings(rig: Cluster, listed: set[Fact], has_etcd: bool) -> Iterator[Fact]:
    """The settings that the binary shows, and the listed ones that it still accepts."""
    (rig.folder / "settings.toml").write_text(ETCD_SETTING * has_etcd + SETTINGS)
    show = "config show --config settings.toml"
    shown = rig.run(*show.split())[0]
    sample = {**shown, "sources": {"node_id": shown["sources"]["node_id"]}}  # its names repeat the settings
    yield from (("output of thalweg config show", fact) for fact in scenario.fields(sample))
    released = {fact for subject, fact in listed if subject == "settings"}
    keys = {fact.partition("=")[0] for fact in released}
    offered = assignments(shown["config"])
    added = {fact for fact in offered if fact.partition("=")[0] not in keys}
    for fact in released | added:
        if rig.attempt(*show.split(), "--set", fact).returncode == 0:
            yield "settings", fact


def documented_metrics() -> Iterator[Fact]:
    """Some series appear only after a fault, or with etcd. The manual's table has those too."""
    page = (LIST.parents[2] / "docs/reference/metrics.md").read_text()
    for name, kind, labels in re.findall(r"^\| `(thalweg_\w+)` \| (\w+) \|(.*?)\|", page, re.M):
        yield f"metric {name}", f"documented {kind}"
        yield from ((f"metric {name}", f"documented label {label}") for label in re.findall(r"\w+", labels))


def is_met(subject: str, fact: str, found: set[Fact]) -> bool:
    if (subject, fact) in found or not fact.startswith("field "):
        return (subject, fact) in found
    path = fact.rpartition(": ")[0]

    def seen(prefix: str) -> set[str]:
        below = re.compile(re.escape(prefix) + r"[:.\[]")
        return {each for where, each in found if where == subject and below.match(each)}

    if fact.endswith(EMPTY):
        return bool(seen(path))
    # Whether a measurement is null depends on the host and on timing. Then its type cannot be checked.
    prefixes = [path[: step.start()] for step in re.finditer(r"[.\[]|$", path)]
    return any(seen(prefix) == {prefix + EMPTY} for prefix in prefixes)


def main() -> int:
    binaries = [argument for argument in sys.argv[1:] if argument not in ("--release", "--without-etcd")]
    if len(binaries) != 1 or len(sys.argv) > 3:
        sys.exit(__doc__)
    has_etcd = "--without-etcd" not in sys.argv
    listed = {(subject, fact) for subject, fact in listing.read(LIST) if has_etcd or "etcd" not in fact}
    with tempfile.TemporaryDirectory() as folder, Cluster(os.path.realpath(binaries[0]), folder) as rig:
        found = {*commands.observe(rig, listed), *settings(rig, listed, has_etcd)}
        found |= {*scenario.observe(rig), *cluster_scenario.observe(rig), *documented_metrics()}
    breaks = [f"{subject}: {fact}" for subject, fact in sorted(listed) if not is_met(subject, fact, found)]
    code = listing.report("interface", listed, breaks)
    if code == 0 and "--release" in sys.argv:
        listing.write(LIST, listed | found)
    return code


if __name__ == "__main__":
    sys.exit(main())
