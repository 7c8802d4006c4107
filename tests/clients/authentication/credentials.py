"""How the commands connect: renewed credentials, certificates of Kafka's brokers, and Kafka 3's groups."""

import contextlib
import shutil
import socket
import ssl
import struct
import subprocess
import threading

from harness.operated import read_messages
from rig import TIMEOUT_SECONDS, spawn, split, until

CONSUMER_GROUP_DESCRIBE, UNSUPPORTED_VERSION = 69, 35
#: The rig's mapping rule makes this a superuser.
ADMIN = "/OU=Apps/CN=admin"


class Forwarder:
    """Forwards a new log to a new topic. Leaving the `with` kills it."""

    def __init__(self, rig, name, *flags, piped=b""):
        self.rig, self.name, self.records, self.log = rig, name, 0, rig.folder / f"{name}.log"
        self.command, self.piped = [rig.thalweg, "log", "forward", name, f"--data-dir={name}", *flags], piped

    def __enter__(self):
        self.rig.create(self.name)
        self.append()
        with open(self.log, "w") as log:
            self.process = spawn(self.command, stdin=subprocess.PIPE, stdout=log, stderr=log,
                                 cwd=self.rig.folder)
        with self.process.stdin as pipe:
            pipe.write(self.piped)
        self.await_records()
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def append(self):
        self.rig.run("log", "append", self.name, f"--data-dir={self.name}", "--create", "record")
        self.records += 1

    def await_records(self):
        def has_all():
            assert self.process.poll() is None, self.log.read_text()
            return len(read_messages(self.rig.address(), self.name)) == self.records
        until(f"the records of {self.name}", has_all)

    def await_log(self, text):
        until(f"{text!r} from {self.name}", lambda: text in self.log.read_text())

    def await_error(self, text):
        assert self.process.wait(TIMEOUT_SECONDS) == 1
        assert text in self.log.read_text().partition("error: ")[2], self.log.read_text()


def a_forwarder_waits_for_a_renewed_token_until_its_timeout(rig):
    token = rig.folder / "late.token"
    token.write_text(rig.issuer.token("admin"))
    shutil.copy(token, rig.folder / "old.token")
    with (Forwarder(rig, "late", "-b", rig.logins[1], "--token-file=late.token", "--timeout=1h") as forwarder,
          Forwarder(rig, "never", "-b", rig.logins[1], "--token-file=old.token",
                    "--timeout=5s") as forgotten):
        rig.restart_with("security.oauth.audience=new")
        forgotten.append()
        forwarder.append()
        forwarder.await_log("`aud`")
        token.unlink()
        forwarder.await_log("using the earlier credentials")
        token.write_text(rig.issuer.token("admin", aud="new"))
        forwarder.await_records()
        forgotten.await_error("write a valid token")


def a_forwarder_uses_a_renewed_client_file_and_reads_a_pipe_once(rig):
    def set_password(command, password):
        (rig.folder / "password").write_text(password)
        rig.ask("user", command, "admin", "--new-password-file=password")
        (rig.folder / "client.conf").write_text(
            f"security.protocol=SASL_SSL\nsasl.username=admin\nsasl.password={password}\n")
    set_password("create", "pencil")
    rig.issuer.certify("client", ADMIN)
    flags = "-b", rig.mutual[1], "-F", "client.conf", "--ca=root.pem", "--cert=/dev/stdin", "--timeout=1h"
    both = b"".join((rig.folder / f"client.{it}").read_bytes() for it in ("pem", "key"))
    with Forwarder(rig, "piped", *flags, piped=both) as forwarder:
        set_password("password", "pen\\tab\\")
        rig.restart_with()
        forwarder.append()
        forwarder.await_records()
        assert "earlier credentials" not in forwarder.log.read_text()


def a_forwarder_uses_a_renewed_certificate_and_exits_without_one(rig):
    rig.issuer.certify("client", ADMIN)
    for suffix in "pem", "key":
        shutil.copy(rig.folder / f"client.{suffix}", rig.folder / f"old.{suffix}")
    renewed = "-b", rig.mutual[1], "--ca=root.pem", "--cert=client.pem", "--key=client.key", "--timeout=1h"
    old = "-b", rig.mutual[1], "--ca=root.pem", "--cert=old.pem", "--key=old.key", "--timeout=5s"
    with Forwarder(rig, "renewed", *renewed) as forwarder, Forwarder(rig, "forgotten", *old) as forgotten:
        for name, subject in ("root", "/CN=new root"), ("server", "/CN=server"), ("client", ADMIN):
            rig.issuer.certify(name, subject)
        rig.restart_with()
        forgotten.append()
        forwarder.append()
        forwarder.await_records()
        forgotten.await_error("TLS handshake")


def front(rig, tls=None, respond=lambda key, body: body):
    """The address of a proxy before the broker. The commands keep to it, because there is one broker."""
    server = socket.create_server(("127.0.0.1", 0))

    def frame(stream):
        return stream.read(int.from_bytes(stream.read(4), "big"))

    def serve(client):
        client = tls.wrap_socket(client, server_side=True) if tls else client
        with client, socket.create_connection(split(rig.address())) as broker:
            requests, responses = client.makefile("rb"), broker.makefile("rb")
            while request := frame(requests):
                broker.sendall(struct.pack(">i", len(request)) + request)
                response = respond(int.from_bytes(request[:2], "big"), frame(responses))
                client.sendall(struct.pack(">i", len(response)) + response)

    def accept():
        while True:
            with contextlib.suppress(OSError):
                serve(server.accept()[0])
    threading.Thread(target=accept, daemon=True).start()
    return f"127.0.0.1:{server.getsockname()[1]}"


def a_brokers_certificate_works_or_the_error_says_what_to_change(rig):
    def issue(name, flags):
        rig.issuer.openssl("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=127.0.0.1 "
                           f"-keyout {name}.key -out {name}.pem {flags}")

    def error(name, ca=None):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(rig.folder / f"{name}.pem", rig.folder / f"{name}.key")
        done = rig.attempt("topic", "list", "-b", front(rig, tls), f"--ca={ca or name}.pem")
        assert "OtherError" not in done.stderr, done.stderr
        return done.stderr if done.returncode else ""
    host = "-addext subjectAltName=IP:127.0.0.1"
    for name in "own", "twin", "expired", "forged", "v1":
        issue(name, host)
    issue("elsewhere", "-addext subjectAltName=IP:127.0.0.2")
    issue("for-clients", f"{host} -addext extendedKeyUsage=clientAuth")
    issue("only-cn", "-CA root.pem -CAkey root.key -addext basicConstraints=CA:FALSE")
    rig.issuer.lower_version("v1")
    rig.issuer.openssl("x509 -in expired.pem -signkey expired.key -days 0 -out expired.pem")
    der = ssl.PEM_cert_to_DER_cert((rig.folder / "forged.pem").read_text())
    (rig.folder / "forged.pem").write_text(ssl.DER_cert_to_PEM_cert(der[:-1] + bytes([der[-1] ^ 1])))
    assert not (said := error("own")), said
    for name, ca, advice in [("twin", "own", "that certificate itself"), ("forged", None, "SHA-256"),
                             ("elsewhere", None, "subjectAltName"), ("for-clients", None, "serverAuth"),
                             ("only-cn", "root", "common name"), ("v1", "root", "version 1")]:
        assert advice in (said := error(name, ca)), f"{name}: {said}"
    until("the certificate to expire", lambda: "renew the broker's certificate" in error("expired"))


def a_new_group_is_reset_on_kafka_3(rig):
    def as_kafka_3(key, body):
        # The first group's error code follows the header, the throttle time and the array's length.
        refused = body[:10] + struct.pack(">h", UNSUPPORTED_VERSION) + body[12:]
        return refused if key == CONSUMER_GROUP_DESCRIBE else body
    broker = "-b", front(rig, respond=as_kafka_3)
    assert "there is no group" in rig.attempt("group", "describe", "first", *broker).stderr
    for words in ["first", "--topic=orders", "--to=earliest"], ["second", "--to-group=first"]:
        assert rig.run("group", "reset-offsets", *words, "--yes", *broker)[0]["changed"]


#: Tests that can share a broker. The last of each list changes what the broker trusts.
SUITES = [[a_brokers_certificate_works_or_the_error_says_what_to_change, a_new_group_is_reset_on_kafka_3,
           a_forwarder_waits_for_a_renewed_token_until_its_timeout],
          [a_forwarder_uses_a_renewed_client_file_and_reads_a_pipe_once,
           a_forwarder_uses_a_renewed_certificate_and_exits_without_one]]
