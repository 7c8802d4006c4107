"""An HTTP proxy on loopback in front of the object store, which delays requests and makes them fail."""

import contextlib
import http.client
import socket
import threading
import time
from collections import Counter
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

from rig import TIMEOUT_SECONDS

ERROR_CODES = {403: "InvalidAccessKeyId", 404: "NoSuchKey", 500: "InternalError", 503: "SlowDown"}


@dataclass(frozen=True)
class Fault:
    """What happens to one request."""

    name: str
    #: The request waits this long, or until the proxy's rule is replaced.
    seconds: float = 0
    reaches_store: bool = True
    #: Replaces the store's response with this error. 0 closes the connection instead.
    status: int | None = None


LOST_RESPONSE = Fault("a lost response", status=0)
ERROR = Fault("500", reaches_store=False, status=500)
DENIED = Fault("a revoked key", reaches_store=False, status=403)
ERROR_AFTER_SUCCESS = Fault("500 after success", status=500)
SLOW_DOWN = Fault("503 SlowDown", reaches_store=False, status=503)
NOT_FOUND = Fault("404 after a PUT", reaches_store=False, status=404)
HANG = Fault("a hang", seconds=3600, reaches_store=False, status=0)
#: The store gets it when the rule is replaced, even if its sender has given up or is dead.
LATE = Fault("a late request", seconds=3600)


def latency(seconds):
    return Fault("latency", seconds=seconds)


def hold_uploads_of(value):
    """A rule that delays each WAL object with this record, however late its request arrives."""
    return lambda request: request.is_put("wal/stream") and value in request.body and LATE


@dataclass(frozen=True)
class Request:
    method: str
    #: The bucket and the object's name. A listing has only the bucket.
    path: str
    #: The seconds since the first PUT of this object succeeded, or infinity.
    age: float
    body: bytes

    def is_put(self, folder):
        return self.method == "PUT" and f"/{folder}/" in self.path


class Uplink:
    """The link that the bodies of all requests share."""

    def __init__(self):
        self.bytes_per_second, self.carried, self.busy = None, 0, threading.Lock()

    def read(self, stream, length):
        if not (rate := self.bytes_per_second):
            return stream.read(length)
        body = bytearray()
        while part := stream.read(min(length - len(body), 8 << 10)):
            body += part
            with self.busy:
                self.carried += len(part)
                time.sleep(len(part) / rate)
        return bytes(body)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        self.store = http.client.HTTPConnection("127.0.0.1", self.server.store_port, timeout=TIMEOUT_SECONDS)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(self.store):
            super().handle()

    def relay(self):
        assert "Transfer-Encoding" not in self.headers, "the proxy needs the length of a request"
        length = int(self.headers.get("Content-Length", 0))
        if len(body := self.server.uplink.read(self.rfile, length)) < length:
            raise ConnectionError("the sender has gone")
        path = unquote(urlsplit(self.path).path)
        fault = self.server.admit(self.command, path, body)
        if fault.reaches_store:
            # The signature covers the Host header, so that stays as it is.
            self.store.request(self.command, self.path, body or None, dict(self.headers))
            response = self.store.getresponse()
            content = response.read()
            # MinIO closes this connection unannounced. A client sees that, but cannot through this proxy.
            if response.status == http.HTTPStatus.PRECONDITION_FAILED:
                self.store.close()
            if self.command == "PUT" and response.status == http.HTTPStatus.OK:
                self.server.stored_at.setdefault(path, time.monotonic())
        if fault.status is None:
            self.respond(response.status, dict(response.getheaders()), content)
        elif fault.status:
            error = f"<Error><Code>{ERROR_CODES[fault.status]}</Code><Message>{fault.name}</Message></Error>"
            self.respond(fault.status, {"Content-Type": "application/xml"}, error.encode())
        else:
            self.close_connection = True

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def respond(self, status, headers, content):
        self.send_response_only(status)
        for name, value in {"Content-Length": len(content), **headers}.items():
            if name != "Transfer-Encoding":
                self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def log_message(self, *_):
        pass


class StoreProxy(ThreadingHTTPServer):
    """Passes everything on until it gets a rule. `injected` counts the faults by name."""

    request_queue_size = 512

    def __init__(self, store_port):
        super().__init__(("127.0.0.1", 0), Handler)
        self.store_port, self.port = store_port, self.server_address[1]
        self.lock, self.injected, self.stored_at = threading.Lock(), Counter(), {}
        self.rule, self.replaced, self.uplink = None, threading.Event(), Uplink()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def narrow(self, bytes_per_second):
        """Limits the uplink. Call it before the first connection."""
        self.uplink.bytes_per_second = bytes_per_second
        # With the buffers and packets of loopback, the kernel would acknowledge megabytes at once.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1448)

    def set_rule(self, rule):
        """`rule` gives a `Request` its `Fault`, or None. The requests that wait are released."""
        with self.lock:
            self.replaced.set()
            self.rule, self.replaced = rule, threading.Event()

    def admit(self, method, path, body):
        """Returns the request's fault, after its delay."""
        age = time.monotonic() - self.stored_at.get(path, float("-inf"))
        with self.lock:
            fault, replaced = self.rule and self.rule(Request(method, path, age, body)), self.replaced
            if not fault:
                return Fault("none")
            self.injected[fault.name] += 1
        replaced.wait(fault.seconds)
        return fault

    def close(self):
        self.set_rule(None)
        self.shutdown()
        self.server_close()
