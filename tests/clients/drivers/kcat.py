"""kcat, by its command line. What it has no option for it can't do: it administers nothing."""

import json
import queue
import re
import subprocess
import sys
import threading
import time
import zlib
from itertools import groupby
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
from driver import SECONDS, Unsupported, filled, librdkafka_login, librdkafka_producer, serve, text

KEY_END = "\x02"


class Kcat:
    def __init__(self, broker):
        self.command = ["kcat", "-b", broker, "-m", str(SECONDS)]  # it waits only 5 s for metadata by default
        self.command += [part for item in librdkafka_login().items() for part in ("-X", "=".join(item))]
        self.process = None

    def run(self, *options, given=b"", seconds=SECONDS):
        command = [*self.command, *options]
        done = subprocess.run(command, input=given, capture_output=True, timeout=seconds)
        if done.returncode:
            raise RuntimeError(done.stderr.decode()[-300:])
        return done.stdout

    def topics(self):
        return [topic["topic"] for topic in json.loads(self.run("-L", "-J"))["topics"]]

    def produce(self, topic, records, **how):
        if any("time" in record for record in records):
            raise Unsupported("no option for a record's time")
        settings = [part for item in librdkafka_producer(records, **how).items() for part in ("-X", "=".join(item))]

        def shape(record):
            return record["partition"], "key" in record, record.get("headers", [])

        for (partition, keyed, headers), alike in groupby(records, shape):
            options = [part for name, value in headers for part in ("-H", f"{name}={value}")]
            options += ["-K", KEY_END] if keyed else []
            keys = KEY_END.encode() if keyed else b""
            lines = [(filled(record.get("key")) or b"") + keys + (filled(record["value"]) or b"") + b"\n"
                     for record in alike]
            where = ["-t", topic, "-p", str(partition)]
            self.run("-P", "-Z", *where, *settings, *options, given=b"".join(lines))

    def init(self, name, timeout_ms):
        self.transactional = ["-X", f"transactional.id={name}", "-X", f"transaction.timeout.ms={timeout_ms}"]

    def begin(self):
        """A transaction is one run of kcat, which starts with the first record."""
        self.writer = None

    def send(self, topic, records):
        """It has one partition for a whole run, or else chooses by the key's CRC-32."""
        if not self.writer:
            command = [*self.command, *self.transactional, "-P", "-t", topic, "-K", KEY_END]
            self.writer = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], bufsize=0,
                                           stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        count = len(json.loads(self.run("-L", "-J", "-t", topic))["topics"][0]["partitions"])
        keys = {zlib.crc32(key) % count: key for key in (b"%d" % number for number in range(100))}
        lines = [keys[it["partition"]] + KEY_END.encode() + filled(it["value"]) + b"\n" for it in records]
        # It reads its input in blocks, and skips empty lines.
        self.writer.stdin.write(b"".join(lines) + b"\n" * 2048)

    def send_offsets(self, group, topic, offset):
        raise Unsupported("it either consumes or produces")

    def end(self, commit):
        """It commits at the end of its input, unless it has had a signal."""
        if not commit:
            self.writer.terminate()
        _, told = self.writer.communicate(timeout=SECONDS)
        if self.writer.returncode if commit else b"Aborting transaction" not in told:
            raise RuntimeError(told.decode()[-500:])

    def consume(self, topic, start, count, partition=0, isolation="read_committed", linger=0):
        offset = f"s@{start['time']}" if isinstance(start, dict) else str(start)
        offset = "beginning" if start == "earliest" else offset
        options = ["-C", "-J", "-q", "-t", topic, "-p", str(partition), "-o", offset]
        options += ["-X", f"isolation.level={isolation}"]
        lines = self.run(*options, "-c", str(count))
        if linger:  # it can't wait for a time, but it can read to the end
            lines = self.run(*options, "-e")
        return [found(line) for line in lines.splitlines()]

    def join(self, group, topic, instance=None, start="earliest", pattern=False):
        settings = [f"auto.offset.reset={start}"]
        settings += [f"group.instance.id={instance}"] if instance else []
        options = [part for setting in settings for part in ("-X", setting)]
        self.membership = group, topic, instance, start
        self.records, self.share = queue.Queue(), []
        # It dies with this driver, however that ends.
        command = ["setpriv", "--pdeathsig", "KILL", *self.command, *options, "-JuE", "-G", group, topic]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        for pipe, handle in [(self.process.stdout, self.came), (self.process.stderr, self.told)]:
            threading.Thread(target=follow, args=(pipe, handle), daemon=True).start()

    def came(self, line):
        self.records.put(found(line))

    def told(self, line):
        print(line.decode(), end="", file=sys.stderr, flush=True)
        if b" rebalanced " in line:
            assigned = line.decode().partition("): assigned: ")[2]
            self.share = sorted(int(number) for number in re.findall(r"\[(\d+)\]", assigned))

    def poll(self, count, seconds=SECONDS):
        records, end = [], time.monotonic() + seconds
        while len(records) < count and (left := end - time.monotonic()) > 0:
            try:
                records.append(self.records.get(timeout=left))
            except queue.Empty:
                break
        return records

    def assigned(self):
        time.sleep(0.1)
        return self.share

    def commit(self):
        """It commits when it leaves, and has no other way to be told to."""
        self.leave()
        self.join(*self.membership)

    def leave(self):
        self.process.terminate()
        self.process.wait(SECONDS)


def follow(pipe, handle):
    for line in pipe:
        handle(line)


def found(line):
    """A line of `-J`; headers stand in it as name, value, name, value."""
    record = json.loads(line)
    parts = record["key"], record["payload"]
    key, value = (None if part is None else text(part.encode()) for part in parts)
    headers = record.get("headers", [])
    return {"offset": record["offset"], "partition": record["partition"], "key": key, "value": value,
            "headers": [list(pair) for pair in zip(headers[::2], headers[1::2])], "time": record["ts"]}


serve(Kcat(sys.argv[1]))
