"""Runs Kafka Connect in distributed mode on a cluster, through kills of every node and of the worker.

A source connector copies the lines of a growing file to a topic, and a sink connector copies that topic to
another file. `tests/clients/install FOLDER --java` installs Connect.
"""

import contextlib
import json
import urllib.error
import urllib.request
from functools import partial

from harness.operated import read
from harness.runner import MISSING, Suite, needs, options, report, run_suites, workspace
from rig import TIMEOUT_SECONDS, Cluster, free_address, spawn, until

TOPIC, LINES_PER_POLL = "lines", 20
FILE_CONNECTORS = "org.apache.kafka.connect.file"
STRINGS = "org.apache.kafka.connect.storage.StringConverter"
#: The settings that have no default.
REQUIRED = {
    "group.id": "connect", "key.converter": STRINGS, "value.converter": STRINGS,
    "config.storage.topic": "connect-configs", "offset.storage.topic": "connect-offsets",
    "status.storage.topic": "connect-status",
}
#: By default a worker searches every class for plugins, which is a large part of its start.
QUICK_START = {"plugin.discovery": "service_load"}
#: A sink reads aborted records by default.
EXACTLY_ONCE = {"exactly.once.source.support": "enabled", "consumer.isolation.level": "read_committed"}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Pipeline(Cluster):
    """A cluster with one worker, which copies the file `source` to the file `sink`."""

    def __init__(self, java, thalweg, folder):
        super().__init__(thalweg, folder)
        self.java, self.worker, self.rest, self.written = java, None, free_address(), 0
        self.source, self.sink = self.folder / "source", self.folder / "sink"
        self.source.touch()
        self.sink.touch()

    def __exit__(self, *_):
        if self.worker:
            self.kill_worker()
        super().__exit__()

    def set_up(self, settings):
        self.form()
        self.ask("topic", "create", TOPIC, "--partitions=1")
        self.is_exactly_once = settings == EXACTLY_ONCE
        settings = {**REQUIRED, **QUICK_START, **settings, "bootstrap.servers": self.bootstrap(),
                    "listeners": f"http://{self.rest}"}
        (self.folder / "worker.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        self.start_worker()
        for name, topic_key in ("source", "topic"), ("sink", "topics"):
            config = {"connector.class": f"{FILE_CONNECTORS}.FileStream{name.title()}Connector",
                      "file": str(self.folder / name), topic_key: TOPIC}
            until(f"the {name} connector", partial(self.request, f"connectors/{name}/config", config))

    def start_worker(self):
        command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dlog4j2.level=INFO",
                   "-cp", f"{self.java}:{self.java}/*:{self.java}/connect/*",
                   "org.apache.kafka.connect.cli.ConnectDistributed", "worker.properties"]
        with open(self.folder / "worker.log", "ab") as log:
            self.worker = spawn(command, stdout=log, stderr=log, cwd=self.folder)
        until("a healthy worker", lambda: self.request("health"))

    def kill_worker(self):
        self.worker.kill()
        self.worker.wait()

    def request(self, path, body=None):
        """The response to a GET, or to a PUT of `body`. It is None while the worker starts or rebalances."""
        assert self.worker.poll() is None, "the worker has exited"
        request = urllib.request.Request(f"http://{self.rest}/{path}", body and json.dumps(body).encode(),
                                         {"Content-Type": "application/json"}, method=body and "PUT")
        with contextlib.suppress(urllib.error.URLError), HTTP.open(request, timeout=TIMEOUT_SECONDS) as reply:
            return json.load(reply)

    def tasks(self):
        """The state of each task. Connect does not restart one that has failed."""
        connectors = self.request("connectors?expand=status") or {}
        tasks = [task for connector in connectors.values() for task in connector["status"]["tasks"]]
        assert not any(task["state"] == "FAILED" for task in tasks), tasks
        return [task["state"] for task in tasks]

    def committed(self, connector, key):
        offsets = self.request(f"connectors/{connector}/offsets")
        return offsets and offsets["offsets"] and offsets["offsets"][0]["offset"][key]

    def write(self):
        with self.source.open("a") as source:
            source.writelines(f"{self.written + line}\n" for line in range(LINES_PER_POLL))
        self.written += LINES_PER_POLL

    def copied(self):
        """The sink's complete lines."""
        return [int(line) for line in self.sink.read_text().split("\n")[:-1]]

    def write_until(self, what, look):
        """Keeps writing, so that the next kill finds records in flight."""
        def poll():
            self.write()
            self.tasks()
            return look()
        return until(what, poll, pause_max=0.2)

    def wait_for_progress(self):
        line = self.written
        self.write_until(f"line {line} in the sink", lambda: line in self.copied())

    def stored(self):
        """The offset and the line of each committed record in the topic."""
        return [(offset, int(value)) for offset, value in read(self.bootstrap(), TOPIC)]


@needs("Kafka Connect")
def every_line_is_copied_through_kills_of_nodes_and_the_worker(pipeline):
    pipeline.wait_for_progress()
    # Whichever node leads the topics or coordinates the groups is among them.
    for node in 1, 2, 3:
        pipeline.stop(node)
        pipeline.wait_for_progress()
        pipeline.start(node)
        pipeline.healthy()
        pipeline.wait_for_progress()

    # By default the worker commits once a minute.
    position = pipeline.write_until("the source's commit", lambda: pipeline.committed("source", "position"))
    offset = pipeline.write_until("the sink's commit", lambda: pipeline.committed("sink", "kafka_offset"))
    pipeline.kill_worker()
    stored_before, copied_before = len(pipeline.stored()), len(pipeline.copied())
    pipeline.start_worker()
    pipeline.wait_for_progress()
    until("the last line in the sink", lambda: pipeline.written - 1 in pipeline.copied())
    until("two running tasks", lambda: pipeline.tasks() == ["RUNNING"] * 2)

    stored, copied, lines = pipeline.stored(), pipeline.copied(), list(range(pipeline.written))
    in_topic = [line for _, line in stored]
    # Delivery is at least once, so only a line's first copy has to be in order.
    assert list(dict.fromkeys(in_topic)) == lines, "the topic has lost or reordered lines"
    assert list(dict.fromkeys(copied)) == lines, "the sink has lost or reordered lines"
    assert in_topic == lines or not pipeline.is_exactly_once, "the topic has duplicates"
    first_uncommitted = pipeline.source.read_text()[:position].count("\n")
    assert min(in_topic[stored_before:]) >= first_uncommitted, "the source has resumed before its commit"
    uncommitted = {line for at, line in stored if at >= offset}
    assert set(copied[copied_before:]) <= uncommitted, "the sink has resumed before its commit"
    report(f"{len(lines)} lines became {len(in_topic)} records, and {len(copied)} lines in the sink")


def main():
    asked = options(__doc__).parse_args()
    java = asked.home.resolve() / "java"
    if not (java / "installed").exists():
        MISSING.add("Kafka Connect")
    tests = [every_line_is_copied_through_kills_of_nodes_and_the_worker]
    suites = [Suite(tests, partial(Pipeline.set_up, settings=settings), variant)
              for variant, settings in (("defaults", {}), ("exactly once", EXACTLY_ONCE))]
    with workspace() as folder:
        run_suites(asked, folder, suites, partial(Pipeline, java))


if __name__ == "__main__":
    main()
