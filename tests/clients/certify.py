#!/usr/bin/env python3
"""Runs every Kafka client through the same features, against a broker that it starts and kills itself.

    tests/clients/certify.py --thalweg target/release/thalweg [--java] [--only kafkajs] [--write PAGE]
    tests/clients/certify.py --thalweg target/release/thalweg --cluster [--storage-mode mixed]
    tests/clients/certify.py --thalweg target/release/thalweg --storage-mode diskless

Prints a matrix of client and feature, and what went wrong. Ends with 1 if anything did. The clients are
installed by `tests/clients/install`, in the versions that stand there.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from bucket import KEYS, Bucket, program
from nodes import free_address
from replicated import MODES, certify_on_cluster
from suite import CLUSTER_FEATURES, FEATURES, Driver, Unsupported, create_topic, same
from suite_consumer_protocol import CONSUMER_PROTOCOL_SETTINGS
from wire import topic_configs

HERE = Path(__file__).resolve().parent
START_SECONDS = 60
#: Clients at a time, each with a broker of its own: most of a run is waiting for members that are lost.
TOGETHER = 4
USER, PASSWORD = "certify", "not a secret"


def clients(home, java=False):
    """Command of each driver, without the broker's address, and the version it has."""
    python, modules = str(home / "venv/bin/python3"), home.resolve() / "node/node_modules"
    installed = json.loads(output(python, "-m", "pip", "list", "--format=json"))
    versions = {package["name"]: package["version"] for package in installed}
    found = {}
    files = {"confluent-kafka": "confluent.py", "kafka-python": "kafka_python.py", "aiokafka": "aio.py"}
    for name, file in files.items():
        found[f"{name} {versions[name]}"] = [python, str(HERE / "drivers" / file)]
    kcat = output("kcat", "-V").split("Version ")[1].split()[0]
    found[f"kcat {kcat}"] = [python, str(HERE / "drivers/kcat.py")]
    for name, file in [("kafkajs", "kafkajs.mjs"), ("@platformatic/kafka", "platformatic.mjs")]:
        version = json.loads((modules / name / "package.json").read_text())["version"]
        found[f"{name} {version}"] = ["node", str(HERE / "drivers" / file), str(modules)]
    built = {"rdkafka": [str(home / "rdkafka-driver")], "Sarama": [str(home / "sarama/driver")]}
    if java:
        quick_start = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
        built["Java"] = ["java", *quick_start, "-cp", f"{home}/java:{home}/java/*", "Driver"]
    for name, command in built.items():
        try:
            found[f"{name} {output(*command, '--version').strip()}"] = command
        except (FileNotFoundError, subprocess.CalledProcessError):
            sys.exit(f"{name} is not installed: run tests/clients/install {home}{' --java' if java else ''}")
    return found


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


class Broker:
    """A broker of our own on loopback, with what the suite asks of it."""

    def __init__(self, thalweg, folder, command, control, settings=()):
        self.thalweg, self.folder, self.command, self.settings = thalweg, folder, command, settings
        self.log = open(folder / "broker.log", "ab")
        self.address = free_address()
        self.drivers = []
        self.start()
        # Makes topics for clients that can't.
        self.control = Driver([*control, self.address], self.log)

    def launch(self):
        """Starts it without waiting until it is ready."""
        command = [self.thalweg, "serve", "--data-dir", str(self.folder / "data"), "--listen", self.address,
                   "--set", "admin.enabled=false", *(part for one in self.settings for part in ("--set", one))]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=self.log, text=True)

    def start(self):
        self.launch()
        end = time.monotonic() + START_SECONDS
        while "ready" not in (line := self.process.stdout.readline()):
            assert line and time.monotonic() < end, f"the broker did not start: see {self.log.name}"

    def kill_and_restart(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self.start()

    def create(self, topic, partitions=1):
        self.control("create", topic=topic, partitions=partitions)

    def driver(self):
        """One more of the client that is looked at, for one feature."""
        self.drivers.append(Driver([*self.command, self.address], self.log))
        return self.drivers[-1]

    def end_drivers(self):
        for driver in self.drivers:
            driver.kill()
        self.drivers = []

    def end(self):
        self.control.end()
        self.process.terminate()
        assert self.process.wait(30) == 0, "the broker did not end well"


class SaslBroker(Broker):
    """A broker with a user, and with a second listener that requires a login."""

    def __init__(self, thalweg: str, folder: Path, command: list[str], control: list[str], more=()) -> None:
        self.sasl_address = free_address()
        (folder / "password").write_text(PASSWORD)
        settings = [f"listeners.1.address={self.sasl_address}", "listeners.1.authentication=true",
                    f"security.first_user.name={USER}",
                    f"security.first_user.password_file={folder}/password"]
        super().__init__(thalweg, folder, command, control, [*settings, *CONSUMER_PROTOCOL_SETTINGS, *more])

    def logged_in(self, mechanism: str) -> Driver:
        """One more of the client under test, which logs in with this mechanism."""
        login = {"CERTIFY_MECHANISM": mechanism, "CERTIFY_USER": USER, "CERTIFY_PASSWORD": PASSWORD}
        self.drivers.append(Driver([*self.command, self.sasl_address], self.log, login))
        return self.drivers[-1]


@contextmanager
def storage_settings(asked, folder):
    """Yields a function that gives a broker's settings for --storage-mode, with its own prefix in the store."""
    if asked.storage_mode == "local":
        yield lambda _: []
        return
    # Retention applies to segments in the store, and by default looks for them only once a minute.
    common = ["tier.upload_age_max_ms=2000", "tier.check_interval_ms=1000"]
    if asked.storage_mode != "mixed":
        common.append(f"topic_defaults.storage_mode={asked.storage_mode}")
    if not program(asked.stores).is_file():
        print(f"!! NOT RUN: the matrix on MinIO (tests/stores/install {asked.stores} installs it)")
        yield lambda prefix: [*common, f"store.url=file://{folder}/store/{prefix}"]
        return
    os.environ.update(KEYS)
    with Bucket(asked.stores, folder) as bucket:
        yield lambda prefix: [*common, f"store.url={bucket.url(prefix)}"]


def certify(client, command, folder, asked, control, storage):
    """What each feature comes to: "ok", "ignored" for what the client can't, or what went wrong."""
    began, results = time.monotonic(), {}
    folder = folder / client.replace("/", "-").replace(" ", "-")
    folder.mkdir()
    broker = SaslBroker(asked.thalweg, folder, command, control, storage(folder.name.replace("@", "")))
    driver = None
    for number, (name, feature) in enumerate(FEATURES.items()):
        if asked.feature not in name:
            continue
        driver = driver or Driver([*command, broker.address], broker.log)
        try:
            feature(driver, broker, f"t{number}")
            if feature is create_topic:
                same(topic_configs(broker.address, f"t{number}")["storage.mode"], asked.storage_mode, "the mode is")
            results[name] = "ok"
        except Unsupported as error:
            results[name] = f"ignored, {error}"
        except AssertionError as error:
            results[name] = f"failed: {error}"
            driver.kill()
            driver = None
        broker.end_drivers()
        print(f"test {client}: {name} ... {results[name]}", flush=True)
    if driver:
        driver.end()
    broker.end()
    print(f"{client}: {time.monotonic() - began:.0f} s", file=sys.stderr, flush=True)
    return results


def cell(end):
    """What the matrix has for it: the reason too where a client can't."""
    kind = re.split("[:,]", end)[0]
    shown = {"ok": "yes", "ignored": end.replace("ignored,", "no:"), "failed": "**failed**", "": ""}
    return shown[kind]


def table(results, features=FEATURES):
    heads = list(results)
    lines = ["| | " + " | ".join(heads) + " |", "|---|" + "---|" * len(heads)]
    for feature in features:
        cells = [cell(results[client].get(feature, "")) for client in heads]
        lines.append(f"| {feature} | {' | '.join(cells)} |")
    return "\n".join(lines)


def main():
    as_it_is = argparse.RawDescriptionHelpFormatter
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=as_it_is)
    arguments.add_argument("--thalweg", required=True, help="the binary")
    home = HERE.parent.parent / "target/clients"
    arguments.add_argument("--home", type=Path, default=home, help="where the clients are")
    arguments.add_argument("--java", action="store_true", help="also the Java client: see install --java")
    arguments.add_argument("--cluster", action="store_true", help="against a cluster of three nodes")
    arguments.add_argument("--storage-mode", choices=[*MODES, "mixed"], default="local",
                           help="the brokers' default; mixed: a cluster's topics take the modes in turn")
    arguments.add_argument("--stores", type=Path, default=home.with_name("stores"), help="where MinIO is")
    arguments.add_argument("--only", default="", help="only clients whose name has this")
    arguments.add_argument("--feature", default="", help="only features whose name has this")
    arguments.add_argument("--write", type=Path, help="a page whose matrix is replaced")
    asked = arguments.parse_args()
    if asked.write and (asked.only or asked.feature):
        arguments.error("--write takes the whole matrix: leave --only and --feature out")
    if asked.write and asked.cluster:
        arguments.error("--write takes the matrix of a single broker: leave --cluster out")
    if asked.storage_mode == "mixed" and not asked.cluster:
        arguments.error("--storage-mode mixed needs --cluster")
    folder = Path(tempfile.mkdtemp(prefix="thalweg-clients-"))
    known = clients(asked.home, asked.java)
    control = next(iter(known.values()))
    with storage_settings(asked, folder) as storage:
        if asked.cluster:
            settings = [*CONSUMER_PROTOCOL_SETTINGS, *storage("cluster")]
            results = certify_on_cluster(known, folder, asked, control, (USER, PASSWORD), settings)
        else:
            with ThreadPoolExecutor(TOGETHER) as pool:
                running = {client: pool.submit(certify, client, command, folder, asked, control, storage)
                           for client, command in known.items() if asked.only in client}
                results = {client: run.result() for client, run in running.items()}
    print(f"\n{table(results, CLUSTER_FEATURES if asked.cluster else FEATURES)}\n")
    every = [end for of_client in results.values() for end in of_client.values()]
    ends = Counter(re.split("[:,]", end)[0] for end in every)
    result = "FAILED" if ends["failed"] else "ok"
    print(f"test result: {result}. {ends['ok']} passed; {ends['failed']} failed; {ends['ignored']} ignored")
    if asked.write:
        before, behind = asked.write.read_text().split("<!-- the matrix begins -->")
        behind = behind.split("<!-- the matrix ends -->")[1]
        matrix = f"<!-- the matrix begins -->\n{table(results)}\n<!-- the matrix ends -->"
        asked.write.write_text(before + matrix + behind)
    if ends["failed"]:
        print(f"the broker's log and the clients' are in {folder}", file=sys.stderr)
    else:
        shutil.rmtree(folder)
    return 1 if ends["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
