"""Soaks a cluster and a single broker under load, churn, backups and kills. See docs/internals/testing.md."""

import argparse
import http.client
import itertools
import logging
import os
import re
import shutil
import sys
import threading
import time
import unittest
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

from bucket import KEYS, Bucket, program
from harness.runner import count
from rig import TIMEOUT_SECONDS, Cluster, get, memory_group
from soak import trend
from soak.load import MODES, Churn, Clients, Steady
from soak.trend import FENCES, QUARANTINE, VICTIMS

#: With these, caches fill and state expires during the warm-up, so that a small leak stands out.
ACCELERATED = ["engine.cache.bytes=16MiB", "engine.wal.file_bytes=8MiB", "engine.limits.batch_bytes_max=2MiB",
               "tier.cache_bytes=4MiB", "topic_defaults.remote_storage_read_cache_size=4194304",
               "engine.segment.seal_age_max_ms=1min", "maintenance.purge_within_ms=5min",
               "groups.offsets_retention_ms=1min", "transactions.id_retention_ms=5min",
               "tier.gc_grace_ms=1min", "tier.check_interval_ms=15s"]
#: The first is longer than the failure timeout, and the second shorter.
DOWN_SECONDS = [20, 1]
SAMPLE_SECONDS, REPLAY_SECONDS, TRANSACTION_SECONDS, RETRY_SECONDS = 15, 30, 3, 2
CHURN_SECONDS = {"cluster": 12, "single": 3}
#: A step may wait out one timeout, and report that itself.
STALL_SECONDS = TIMEOUT_SECONDS + 60
LOGGED_FAILURES_MAX = 20
SCOREBOARD = ["minutes", "kills", "records_acknowledged", "backups"]
MB = 1e6
FENCE = (Path(__file__).parents[3] / "remote/golden/wal-fence").read_bytes()
#: A failover and the return of the leaders end two streams on each node, and a stream keeps two fences. The
#: limit doubles that, for retries and for the churn. A kill during a merge sets a few segments aside.
LEFT_PER_KILL_MAX = {FENCES: 24, QUARANTINE: 6}
#: A shard keeps so many quarantined files, and more only within these bytes. A node has one shard.
QUARANTINE_FILES_KEPT, QUARANTINE_BYTES_MAX = 5, 64 << 20
#: One manifest's caches hold 1.5 times `tier.cache_bytes`: by default, and with `--accelerated`.
CACHED_BYTES_MAX, ACCELERATED_CACHED_BYTES_MAX = 96 << 20, 6 << 20


class Results:
    def __init__(self):
        self.lock = threading.Lock()
        self.counted, self.retries, self.failures = Counter(), Counter(), Counter()

    def count(self, what, more=1):
        with self.lock:
            self.counted[what] += more

    def retry(self, what, error):
        with self.lock:
            self.retries[what] += 1
        logging.info("retrying %s: %r", what, error)

    def fail(self, what, detail):
        with self.lock:
            self.failures[what] += 1
            if self.failures[what] <= LOGGED_FAILURES_MAX:
                logging.error("FAILED: %s: %s", what, detail)


class Job(threading.Thread):
    """Runs a step every so many seconds, and retries it after any error."""

    def __init__(self, results, name, step, seconds, delay=0):
        super().__init__(name=name, daemon=True)
        self.results, self.step, self.seconds = results, step, seconds
        self.due, self.ending = time.monotonic() + delay, threading.Event()
        self.start()

    def run(self):
        while not self.ending.wait(self.due - time.monotonic()):
            while not self.attempt():
                time.sleep(RETRY_SECONDS)
            self.due = max(self.due + self.seconds, time.monotonic())

    def attempt(self):
        try:
            self.step()
        except Exception as error:
            self.results.retry(self.name, error)
            return False
        return True

    def check(self):
        if self.is_alive() and (late := time.monotonic() - self.due) >= STALL_SECONDS:
            self.results.fail(f"{self.name} makes no progress", f"for {late:.0f} s")

    def finish(self):
        self.ending.set()
        self.join(STALL_SECONDS)
        self.check()


def files(folder):
    """The path and size of each file, while others are created and deleted."""
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                yield (path := f"{parent}/{name}"), os.stat(path).st_size


def is_segment(path: str) -> bool:
    """The WAL files count too, because they have the same names."""
    return path.endswith(".log") and Path(path).parent.name.startswith("shard-")


def is_fence(path, size):
    """MinIO stores a small object inside its metadata file."""
    with suppress(FileNotFoundError):
        return "/wal/stream/" in path and size < 1000 and FENCE in Path(path).read_bytes()
    return False


class Deployment(Cluster):
    """The cluster or the single broker."""

    def __init__(self, name, arguments, bucket, results):
        (folder := arguments.out / name).mkdir()
        self.name, self.results, self.backups = name, results, arguments.out / "data/backups"
        super().__init__(arguments.thalweg, folder)
        # These replace the settings that the other tests share.
        self.common = [f"store.url={bucket.url(name)}", f"backup_dir={self.backups}",
                       *(ACCELERATED if arguments.accelerated else []), *arguments.set]
        self.disks, self.objects = arguments.out / "data" / name, arguments.out / "data/store/bucket" / name
        self.log_positions = Counter()
        self.use_admin_ports()
        self.kills = itertools.cycle(itertools.product(DOWN_SECONDS, VICTIMS))
        self.cached_bytes_max = ACCELERATED_CACHED_BYTES_MAX if arguments.accelerated else CACHED_BYTES_MAX
        self.backup_names = itertools.cycle(["even", "odd"])
        if arguments.container:
            for node in (1, 2, 3) if name == "cluster" else (1,):
                self.confine(node, arguments.container)

    def label(self, node):
        return f"node {node}" if self.is_cluster else self.name

    def kill(self):
        self.healthy()
        seconds, node = next(self.kills)
        logging.info("killing node %d for %d s", node, seconds)
        if (code := self.running[node].poll()) is not None:
            self.results.fail(f"node {node} has exited", code)
        self.stop(node)
        self.results.count("kills")
        time.sleep(seconds)
        self.start(node)
        self.healthy()
        self.check_containers()

    def check_containers(self):
        for node, container in self.confined.items():
            for violation in container.violations(self.running[node].pid, self.log(node).read_text()):
                self.results.fail(f"{self.label(node)} breaks the terms of its container", violation)

    def back_up(self):
        logging.info("backup: %s", self.ask("backup", next(self.backup_names)))
        self.results.count("backups")

    def watch(self):
        """Reports panics and exits, and starts a node again as its service manager would."""
        for node, process in list(self.running.items()):
            with open(self.log(node), "rb") as log:
                log.seek(self.log_positions[node])
                for line in log:
                    self.log_positions[node] += len(line) if line.endswith(b"\n") else 0
                    if b"panicked" in line:
                        self.results.fail(f"{self.label(node)} has panicked", line)
            if process.poll() is not None and self.running.get(node) is process:
                self.results.fail(f"{self.label(node)} has exited", process.returncode)
                self.starters[node]()

    def quarantined(self, node):
        """The sizes of the files."""
        return [size for path, size in files(self.data(node)) if "/quarantine/" in path]

    def check_quarantine(self):
        for node in self.running:
            sizes = self.quarantined(node)
            if len(sizes) > QUARANTINE_FILES_KEPT and sum(sizes) > QUARANTINE_BYTES_MAX:
                self.results.fail("the quarantine exceeds its bound", f"{self.label(node)}: {sizes}")

    def metrics(self, node):
        response = get(self.admin_addresses[node], "/metrics", SAMPLE_SECONDS)
        if response.status != http.HTTPStatus.OK:
            raise http.client.HTTPException(response.status)
        return [it for it in response.body.splitlines() if not it.startswith("#")]

    def measure_node(self, node, pid):
        series = self.metrics(node)
        yield "metric series", len(series)
        # The replays take hours to fill these caches, so the memory counts without what they may hold.
        caches = [float(it.split()[-1]) for it in series if it.startswith("thalweg_manifest_cached_bytes")]
        cached = sum(min(it, self.cached_bytes_max) for it in caches)
        status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
        yield "anonymous memory (MB)", (int(status["RssAnon"].split()[0]) * 1024 - cached) / MB
        yield "resident memory (MB)", (int(status["VmRSS"].split()[0]) * 1024 - cached) / MB
        yield "threads", int(status["Threads"])
        yield "descriptors", len(os.listdir(f"/proc/{pid}/fd"))
        # One kill can fill most of the quarantine, so `check_quarantine` judges that by its own bound.
        sizes = {path: size for path, size in files(self.data(node)) if "/quarantine/" not in path}
        segments = sum(map(is_segment, sizes))
        yield "segments", segments
        yield "files", len(sizes) - segments
        yield "disk (MB)", sum(sizes.values()) / MB

    def measure(self):
        for node, process in list(self.running.items()):
            # The node may be starting, or be killed meanwhile.
            with suppress(OSError, KeyError, http.client.HTTPException):
                for measure, value in self.measure_node(node, process.pid):
                    yield measure, self.label(node), value
        # MinIO keeps one file of this name for each object.
        stored = list(files(self.objects))
        objects = [path.removeprefix(str(self.objects)) for path, _ in stored if path.endswith("/xl.meta")]
        segments = sum("/segment/" in path for path in objects)
        yield f"segment objects of {self.name}", self.name, segments
        yield "bucket objects", self.name, len(objects) - segments
        yield "bucket (MB)", self.name, sum(size for _, size in stored) / MB
        if self.is_cluster:
            yield "bucket objects", FENCES, sum(itertools.starmap(is_fence, stored))
            yield "files", QUARANTINE, sum(len(self.quarantined(node)) for node in VICTIMS)
            yield "backups (MB)", self.name, sum(size for _, size in files(self.backups)) / MB


def sample(loads, path, began):
    minute, rows = (time.monotonic() - began) / 60, []
    for deployment, load in loads.items():
        rows += deployment.measure()
        rows += [(f"p99 of {deployment.name} (ms)", mode, ms) for mode, ms in load.take_p99_ms()]
        if overdue := load.audit.overdue(TIMEOUT_SECONDS):
            load.clients.fail("acknowledged records are not read in time", overdue)
    with open(path, "a") as file:
        if not file.tell():
            file.write("minute,measure,subject,value\n")
        file.writelines(f"{minute:.2f},{measure},{subject},{value:.1f}\n" for measure, subject, value in rows)


def drain(load):
    if left := sum(producer.flush(TIMEOUT_SECONDS) for producer in load.producers.values()):
        load.clients.fail("records were never acknowledged", left)
    end = time.monotonic() + TIMEOUT_SECONDS
    while (unread := load.audit.overdue(0)) and time.monotonic() < end:
        time.sleep(1)
    if unread:
        load.clients.fail("acknowledged records were never read", unread)


def soak(cluster, single, arguments, results):
    loads = {it: Steady(Clients(it.name, it.bootstrap(), results), arguments.rate)
             for it in (cluster, single)}
    job, began, period = partial(Job, results), time.monotonic(), arguments.kill_every
    writers = [job("kills", cluster.kill, period, delay=period),
               job("backups", cluster.back_up, 2 * period, delay=period / 2),
               job("samples", partial(sample, loads, arguments.out / "soak.csv", began), SAMPLE_SECONDS),
               job("progress", lambda: logging.info("%s", dict(results.counted)), 300, delay=300)]
    readers = []
    for it, load in loads.items():
        writers += [job(f"{it.name} {mode} producer", partial(load.produce, mode), 0) for mode in MODES]
        writers += [job(f"{it.name} transactions", load.transact, TRANSACTION_SECONDS),
                    job(f"{it.name} replay", load.replay, REPLAY_SECONDS, delay=REPLAY_SECONDS),
                    job(f"{it.name} churn", Churn(load.clients).round, CHURN_SECONDS[it.name])]
        readers += [job(f"{it.name} consumer", load.consume, 0), job(f"{it.name} watch", it.watch, 5)]
    # The last second is left out, so that no kill begins as the load ends.
    while (left := began + 60 * arguments.minutes - time.monotonic()) > 1:
        time.sleep(min(left - 1, SAMPLE_SECONDS))
        for it in writers + readers:
            it.check()
    results.count("minutes", arguments.minutes)
    for it in writers:
        it.ending.set()
    for it in writers:
        it.finish()
    for load in loads.values():
        drain(load)
    for it in readers:
        it.finish()
    for deployment, load in loads.items():
        load.consumer.close()
        deployment.watch()
        deployment.check_quarantine()
        deployment.check_containers()


def conclude(out, results, is_accelerated):
    samples = trend.read(out / "soak.csv")
    for series in trend.judge(samples, is_accelerated):
        results.fail("a series does not level off", series)
    for measure, subject in ("bucket objects", FENCES), ("files", QUARANTINE):
        _, left = samples[measure][subject][-1]
        if left > LEFT_PER_KILL_MAX[subject] * (results.counted["kills"] + 1):
            results.fail("the kills have left too much", f"{subject}: {left:.0f}")
    logging.info("counted: %s\nretried: %s", dict(results.counted), dict(results.retries))
    trend.plot(samples, out / "soak.svg")
    if results.failures:
        sys.exit(f"the soak test has failed: {dict(results.failures)}; see {out}")
    count("soak", **{it: results.counted[it] for it in SCOREBOARD})
    shutil.rmtree(out / "data")
    print(f"test the soak, whose results are in {out} ... ok")


def parse():
    def path(text):
        return Path(text).resolve()

    def mebibytes(text):
        if not (size := re.fullmatch(r"([1-9]\d*)(MiB|GiB)", text)):
            raise argparse.ArgumentTypeError("expected a size such as 256MiB or 1GiB")
        return int(size[1]) * (1024 if size[2] == "GiB" else 1)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minutes", type=int)
    parser.add_argument("--thalweg", type=path, required=True, help="the binary")
    parser.add_argument("--stores", type=path, default=trend.TARGET / "stores", help="where MinIO is")
    parser.add_argument("--out", type=path, default=trend.TARGET / time.strftime("soak/%Y%m%d-%H%M%S"),
                        help="a new folder for the data, logs and results")
    parser.add_argument("--rate", type=int, default=10, help="records a second in each partition, up to 15")
    parser.add_argument("--kill-every", type=int, default=240, metavar="SECONDS")
    parser.add_argument("--accelerated", action="store_true", help="use small caches and short retentions")
    parser.add_argument("--container", type=mebibytes, metavar="SIZE",
                        help="run each broker without io_uring, and with this memory limit, such as 256MiB")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a broker setting")
    arguments = parser.parse_args()
    if min(arguments.minutes, arguments.rate, arguments.kill_every) < 1:
        parser.error("the minutes, --rate and --kill-every must be positive")
    if arguments.rate > 15:
        parser.error("above --rate 15, retention by size removes records that a replay expects")
    if not program(arguments.stores).is_file():
        parser.error(f"MinIO is missing: run tests/install/stores {arguments.stores} minio")
    if arguments.container and not memory_group():
        parser.error("--container needs root, and a cgroup with the memory controller")
    if arguments.out.exists():
        parser.error(f"{arguments.out} exists already")
    return arguments


def main():
    arguments, results = parse(), Results()
    if not unittest.main("soak.test_checks", argv=sys.argv[:1], exit=False).result.wasSuccessful():
        sys.exit("the soak test's own checks are broken")
    # The scoreboard then refuses a run that fails, instead of keeping the result of an earlier one.
    count("soak", minutes=0)
    trend.install_matplotlib()
    (arguments.out / "data/backups").mkdir(parents=True)
    handlers = [logging.StreamHandler(sys.stdout), logging.FileHandler(arguments.out / "soak.log")]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", handlers=handlers)
    os.environ.update(KEYS)
    with (Bucket(arguments.stores, arguments.out / "data") as bucket,
          Deployment("cluster", arguments, bucket, results) as cluster,
          Deployment("single", arguments, bucket, results) as single):
        cluster.form()
        single.single()
        cluster.check_containers()
        single.check_containers()
        if results.failures:
            sys.exit(f"the brokers are not confined as --container asks; see {arguments.out}")
        logging.info("soaking for %d minutes in %s", arguments.minutes, arguments.out)
        soak(cluster, single, arguments, results)
    conclude(arguments.out, results, arguments.accelerated)


if __name__ == "__main__":
    main()
