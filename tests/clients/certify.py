#!/usr/bin/env python3
"""Runs every Kafka client through the same features, against a broker that it starts and kills itself.

    tests/clients/certify.py --thalweg target/release/thalweg [--full] [--only kafkajs] [--write PAGE]
    tests/clients/certify.py --thalweg target/release/thalweg --cluster
    tests/clients/certify.py --thalweg target/release/thalweg --storage-mode diskless

--full adds two clients, the hybrid and diskless modes on a single broker, and every client for every feature,
and prints the matrix. Ends with 1 if anything went wrong. The clients are
installed by `tests/clients/install`, in the versions that stand there.
"""

import json
import re
import shutil
import subprocess
from contextlib import contextmanager
from importlib.metadata import distributions
from pathlib import Path

from bucket import minio
from matrix.runs import run_matrix, select
from rig import MODES
from harness.runner import options, report, workspace
from suite import CLUSTER_FEATURES, FEATURES

HERE = Path(__file__).resolve().parent


def clients(home, full, only=""):
    """Command of each driver, without the broker's address, and the version it has."""
    def is_installed(name, is_there, needs):
        if not is_there:
            if only in name:
                report(f"!! NOT RUN: the client {name} (it is not installed, and needs {needs})")
            found[name] = None
        return is_there

    python, modules = str(home / "venv/bin/python3"), home.resolve() / "node/node_modules"
    installed = distributions(path=map(str, home.glob("venv/lib/*/site-packages")))
    versions = {package.name: package.version for package in installed}
    found = {}
    files = {"confluent-kafka": "confluent.py", "kafka-python": "kafka_python.py", "aiokafka": "aio.py"}
    for name, file in files.items():
        found[f"{name} {versions[name]}"] = [python, str(HERE / "drivers" / file)]
    if is_installed("kcat", shutil.which("kcat"), "the system's package"):
        kcat = output("kcat", "-V").split("Version ")[1].split()[0]
        found[f"kcat {kcat}"] = [python, str(HERE / "drivers/kcat.py")]
    for name, file in [("kafkajs", "kafkajs.mjs"), ("@platformatic/kafka", "platformatic.mjs")]:
        if is_installed(name, shutil.which("node") and (modules / name).exists(), "Node 26 and npm"):
            version = json.loads((modules / name / "package.json").read_text())["version"]
            found[f"{name} {version}"] = ["node", str(HERE / "drivers" / file), str(modules)]
    built = [("Sarama", "sarama/driver", "Debian's packages", [str(home / "sarama/driver")])]
    if full:
        java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{home}/java:{home}/java/*"]
        install = f"`tests/clients/install {home} --full`"
        built += [("rdkafka", "rdkafka-driver", install, [str(home / "rdkafka-driver")]),
                  ("Java", "java/installed", f"a JDK and {install}", [*java, "Driver"])]
    for name, file, needs, command in built:
        if is_installed(name, (home / file).exists(), needs):
            found[f"{name} {output(*command, '--version').strip()}"] = command
    return found if full else {**found, "rdkafka": None, "Java": None}


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@contextmanager
def storage_settings(asked, folder, mode):
    """Yields the brokers' settings for a storage mode."""
    if mode == "local":
        yield []
        return
    # Retention applies to segments in the store, and by default looks for them only once a minute.
    # Each look sends requests to the store, which keeps an unoptimised broker with many topics busy.
    common = ["tier.upload_age_max_ms=2000", f"tier.check_interval_ms={1000 if asked.full else 10_000}"]
    if mode != "mixed":
        common.append(f"topic_defaults.storage_mode={mode}")
    with minio(asked.stores, folder, "the matrix on MinIO") as bucket:
        yield [*common, f"store.url={bucket.url(mode) if bucket else f'file://{folder}/store'}"]


def cell(end):
    """What the matrix has for it: the reason too where a client can't."""
    kind = re.split("[\n,]", end)[0]
    shown = {"ok": "yes", "ignored": end.replace("ignored,", "no:"), "FAILED": "**failed**", "": ""}
    return shown[kind]


def table(results, features):
    heads = list(results)
    lines = ["| | " + " | ".join(heads) + " |", "|---|" + "---|" * len(heads)]
    for feature in features:
        cells = [cell(results[client].get(feature, "")) for client in heads]
        lines.append(f"| {feature} | {' | '.join(cells)} |")
    return "\n".join(lines)


def summary(results):
    """The matrix for the manual: the scenarios that some client does not pass, with numbered reasons."""
    reasons = []

    def mark(end):
        if (verdict := cell(end) or "not run") == "yes":
            return verdict
        if (reason := verdict.removeprefix("no: ")) not in reasons:
            reasons.append(reason)
        return f"no ({reasons.index(reason) + 1})"

    lines = ["| Scenario | " + " | ".join(results) + " |", "|---|" + "---|" * len(results)]
    for feature in FEATURES:
        marks = [mark(ends.get(feature, "")) for ends in results.values()]
        if set(marks) != {"yes"}:
            lines.append(f"| {feature[0].upper()}{feature[1:]} | {' | '.join(marks)} |")
    notes = [f"{n}. {reason[0].upper()}{reason[1:]}." for n, reason in enumerate(reasons, 1)]
    return "\n".join([*lines, "", *notes])


def main():
    arguments = options(__doc__, only="only clients whose name has this")
    arguments.add_argument("--cluster", action="store_true", help="against a cluster of three nodes")
    arguments.add_argument("--storage-mode", choices=[*MODES, "mixed"],
                           help="the brokers' default; mixed: a cluster's topics take the modes in turn")
    arguments.add_argument("--feature", default="", help="only features whose name has this")
    arguments.add_argument("--write", type=Path, help="a page whose matrix is replaced")
    asked = arguments.parse_args()
    if asked.write and (asked.only or asked.feature or not asked.full):
        arguments.error("--write takes the whole matrix: add --full, and leave --only and --feature out")
    if asked.write and asked.cluster:
        arguments.error("--write takes the matrix of a single broker: leave --cluster out")
    if asked.storage_mode == "mixed" and not asked.cluster:
        arguments.error("--storage-mode mixed needs --cluster")
    known = clients(asked.home, asked.full, asked.only)
    if asked.write and not all(known.values()):
        arguments.error("--write takes the whole matrix: install the missing clients")
    modes = [asked.storage_mode] if asked.storage_mode else ["mixed"] if asked.cluster else MODES
    with workspace() as folder:
        for mode in reversed(modes):  # the first is the one for the page
            if mode != modes[0] and not asked.full:
                select(known, asked, mode, is_wanted=False)
                continue
            (folder / mode).mkdir()
            with storage_settings(asked, folder / mode, mode) as settings:
                results = run_matrix(known, folder / mode, asked, mode, settings)
            if asked.full:
                print(f"\n{table(results, CLUSTER_FEATURES if asked.cluster else FEATURES)}\n", flush=True)
    if asked.write:
        before, behind = asked.write.read_text().split("<!-- the matrix begins -->")
        behind = behind.split("<!-- the matrix ends -->")[1]
        matrix = f"<!-- the matrix begins -->\n{summary(results)}\n<!-- the matrix ends -->"
        asked.write.write_text(before + matrix + behind)


if __name__ == "__main__":
    main()
