#!/usr/bin/env python3
"""Checks what the tests have counted, and writes the scoreboard of docs/internals/testing.md.

A test appends {"method": "...", "counted": {"what": number, ...}} to the file that THALWEG_SCOREBOARD names.
The lines of a method are added up. What follows a comma in its name is a variant, and is ignored.
"""

import argparse
import json
import re
import sys
import tomllib
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).with_name("runner")))
from parts import BINARY_PARTS, FULL_RESULTS, PARTS, PASSED, due_parts  # noqa: E402

ROOT = Path(__file__).parents[1]
DOCUMENT = ROOT / "docs/internals/testing.md"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
NO_RESULT = "**No passing full run**"
MARKS = ("<!-- the scoreboard begins -->\n", "<!-- the scoreboard ends -->\n")
FIGURE = re.compile(r"{(.*?)}")
#: The tests of these parts count nothing on a host without root, or without the Kafka clients.
SKIPPABLE = {"crash", *BINARY_PARTS}


@dataclass(frozen=True)
class Row:
    #: The part that counts the row's figures. The soak has none.
    part: str | None
    done: str
    #: `{METHOD: WHAT}` stands for a count.
    how_often: str
    checked: str


ROWS = [
    Row("simulation", "The engine on a simulated disk that fails",
        "{simulation: seeds} runs with {simulation: faults} I/O faults and "
        "{simulation: crash_points} power cuts",
        "Every acknowledged record keeps its offset and its bytes."),
    Row("planted", "Bugs planted in the engine on purpose", "{planted bugs: bugs} bugs",
        "The simulation finds each of them."),
    Row("recovery", "Simulated power cuts, and flipped bits in stored files",
        "{crash points: cuts} cuts and {bit flips: flips} flips",
        "A cut loses no acknowledged record, and corrupt data is never served."),
    Row("crash", "Power cuts and `kill -9` of the engine on a real kernel",
        "{FUSE states: states} disk states on FUSE, {block images: images} on ext4 and XFS, and "
        "{kill -9: kills} kills",
        "The log opens, and has every acknowledged record."),
    Row("replication", "Simulated Raft clusters with network partitions, kills and power cuts",
        "{Raft: seeds} runs with {Raft: requests} requests", "Reads and writes are linearizable."),
    Row("replication", "Simulated replication with lost messages, power cuts and wiped disks",
        "{replication: seeds} runs with {replication: batches} acknowledged batches",
        "Committed records survive, and the replicas converge."),
    Row("seeds", "Whole brokers with simulated clients, disks, network and object store",
        "{whole brokers: seeds} runs ({whole brokers: cluster_seeds} of clusters) with "
        "{whole brokers: faults} faults",
        "Clients lose no acknowledged record, and transactions are atomic."),
    Row("modes", "`kill -9` of a single broker under real Kafka clients",
        "{single broker: kills} kills during {single broker: records acknowledged} records",
        "Each record is stored once and in order, and a consumer group skips none."),
    Row("failover", "Real three-node clusters with kills, pauses, network partitions and wiped disks",
        "{cluster: faults} faults during {cluster: records} records",
        "A consumer group reads every acknowledged record, and all replicas are equal."),
    Row("modes", "Hybrid and diskless topics on an S3 server that fails",
        "{storage modes: faults} failed or delayed requests and {storage modes: kills} kills during "
        "{storage modes: records} records",
        "Each record is stored once, at the offset that was acknowledged."),
    Row("banks", "Bank transfers in transactions, on clusters, single brokers and stateless brokers",
        "{bank: kills} kills of brokers and clients during {bank: transfers} transfers",
        "Each transfer is booked exactly once, and aborted transactions stay hidden."),
    Row(None, "A soak of the installed package on three nodes",
        "{soak: minutes} minutes with {soak: kills} kills and {soak: records_acknowledged} records; "
        "backups: {soak: backups}",
        "No acknowledged record is lost, and the use of resources levels off."),
]


def read(file: Path) -> Counter[str]:
    counts: Counter[str] = Counter()
    for number, line in enumerate(file.read_text().splitlines(), 1):
        try:
            entry = json.loads(line)
            for what, count in entry["counted"].items():
                counts[f"{entry['method'].partition(',')[0]}: {what}"] += int(count)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            sys.exit(f"{file}:{number}: not a line of counts: {error!r}")
    return counts


def uncounted(row: Row, counts: Counter[str]) -> list[str]:
    return [figure for figure in FIGURE.findall(row.how_often) if counts[figure] <= 0]


def check(file: Path, part: str) -> None:
    counts, wrong = read(file), []
    methods = {figure.partition(":")[0] for figure in counts}
    for row in (row for row in ROWS if row.part == part):
        figures = uncounted(row, counts)
        if figures and part in SKIPPABLE and not methods & {it.partition(":")[0] for it in figures}:
            print(f"!! NOT RUN: {row.done} (no test has counted it for the scoreboard)")
        else:
            wrong += figures
    if wrong:
        sys.exit(f"these counts are missing or zero: {', '.join(wrong)}")


def line(row: Row, file: Path) -> str:
    counts = read(file)
    if figures := uncounted(row, counts):
        sys.exit(f"these counts are missing or zero in {file}: {', '.join(figures)}")
    how_often = FIGURE.sub(lambda figure: f"{counts[figure[1]]:,}", row.how_often)
    return f"| {row.done} | {how_often} | {row.checked} |\n"


def table(results: Path, soak: Path, before: str = "") -> str:
    """Parts may run on several machines, so a row without results stays as it was, within one release."""
    text = f"| What was done to {VERSION} | How often | What was checked |\n|---|---|---|\n"
    kept = before.splitlines(keepends=True) if before.startswith(text) else []
    for row in ROWS:
        file, start = results / row.part / "scoreboard" if row.part else soak, f"| {row.done} |"
        empty = f"{start} {NO_RESULT} | |\n"
        if not file.exists():
            print(f"no results here for: {row.done}")
            text += next((it for it in kept if it.startswith(start)), empty)
        elif row.part and not file.with_name(PASSED).exists():
            print(f"the part {row.part} has not passed: {row.done}")
            text += empty
        else:
            text += line(row, file)
    return text


def write(soak: Path) -> None:
    before, begin, rest = DOCUMENT.read_text().partition(MARKS[0])
    rows, end, after = rest.partition(MARKS[1])
    if not end:
        sys.exit(f"{DOCUMENT}: the marks of the scoreboard are missing")
    rows = table(FULL_RESULTS, soak, rows)
    DOCUMENT.write_text(before + begin + rows + end + after)
    if NO_RESULT in rows:
        sys.exit(f"the scoreboard is written, but {rows.count(NO_RESULT)} of its rows have no result")
    if missing := [part for part in due_parts() if not (FULL_RESULTS / part / PASSED).exists()]:
        sys.exit(f"the scoreboard is written, but these parts have not passed here: {', '.join(missing)}")
    if not soak.exists():
        sys.exit(f"the scoreboard is written, but {soak} does not exist")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--check", type=Path, metavar="FILE", help="fail if a run's count is missing or zero")
    action.add_argument("--write", type=Path, metavar="FILE",
                        help=f"write the table from the soak's counts in FILE and those in {FULL_RESULTS}")
    parser.add_argument("--part", choices=PARTS, metavar="PART", help="the part whose counts --check reads")
    asked = parser.parse_args()
    if bool(asked.check) != bool(asked.part):
        parser.error("--check and --part go together")
    if asked.check:
        check(asked.check, asked.part)
    else:
        write(asked.write)


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"error: {error}")
