"""An object store that can be away: MinIO, an S3 of one process, which `tests/install/stores` installs."""

import http.client
import os
import signal
import time
from contextlib import contextmanager

from rig import TIMEOUT_SECONDS, free_address, spawn
from harness.runner import MISSING

#: MinIO's own, until it is told others.
KEYS = {"AWS_ACCESS_KEY_ID": "minioadmin", "AWS_SECRET_ACCESS_KEY": "minioadmin"}


def program(home):
    """What has to be installed."""
    return home / "minio/bin/minio"


@contextmanager
def minio(home, folder, what):
    """Yields a bucket. Without MinIO it reports `what` as not run, and yields None."""
    if not program(home).is_file():
        print(f"!! NOT RUN: {what} (MinIO is missing, so the store is a directory)", flush=True)
        MISSING.add("MinIO")
        yield None
        return
    os.environ.update(KEYS)
    with Bucket(home, folder) as bucket:
        yield bucket


class Bucket:
    """An empty one, with what it keeps in a folder beside its log."""

    def __init__(self, home, folder):
        self.port = int(free_address().rpartition(":")[2])
        # A bucket is a folder there.
        (folder / "store/bucket").mkdir(parents=True)
        command = [program(home), "server", "--quiet", folder / "store"]
        command += ["--address", f"127.0.0.1:{self.port}", "--certs-dir", folder / "certs"]
        environment = {**os.environ, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        with open(folder / "store.log", "ab") as log:
            self.process = spawn(command, stdout=log, stderr=log, env=environment)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def url(self, prefix):
        return f"s3://bucket/{prefix}?endpoint=http://127.0.0.1:{self.port}"

    def start(self):
        end = time.monotonic() + TIMEOUT_SECONDS
        while not self.is_ready():
            assert self.process.poll() is None and time.monotonic() < end, "the object store did not start"
            time.sleep(0.05)

    def is_ready(self):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == http.HTTPStatus.OK
        except ConnectionRefusedError:
            return False
        finally:
            connection.close()

    def go_away(self):
        """From now on it answers nothing, not even that it can't."""
        self.process.send_signal(signal.SIGSTOP)

    def come_back(self):
        self.process.send_signal(signal.SIGCONT)

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
