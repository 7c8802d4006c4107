"""An object store that can be away: MinIO, an S3 of one process, which `tests/stores/install` installs."""

import http.client
import signal
import socket
import subprocess
import time

START_SECONDS = 60
#: MinIO's own, until it is told others.
KEYS = {"AWS_ACCESS_KEY_ID": "minioadmin", "AWS_SECRET_ACCESS_KEY": "minioadmin"}


def program(home):
    """What has to be installed."""
    return home / "minio/bin/minio"


class Bucket:
    """An empty one, with what it keeps in a folder beside its log."""

    def __init__(self, home, folder):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.port = probe.getsockname()[1]
        # A bucket is a folder there.
        (folder / "store/bucket").mkdir(parents=True)
        command = [program(home), "server", "--quiet", folder / "store"]
        command += ["--address", f"127.0.0.1:{self.port}", "--console-address", "127.0.0.1:0"]
        with open(folder / "store.log", "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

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
        end = time.monotonic() + START_SECONDS
        while not self.is_ready():
            assert self.process.poll() is None and time.monotonic() < end, "the object store did not start"
            time.sleep(0.05)

    def is_ready(self):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=START_SECONDS)
        try:
            connection.request("GET", "/minio/health/ready")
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
