"""Tests of bad input on the listeners for other nodes.

The protocol is that of cluster/src/peer/transport.rs and cluster/src/peer/wire.rs.
"""

import contextlib
import json
import random
import signal
import socket
import ssl
import struct

from harness.runner import Suite
from rig import TIMEOUT_SECONDS, Cluster

MAGIC = b"TLWPER\0\1"
GARBAGE = random.Random(1).randbytes(4096)
#: What a connection can carry, and which of a node's addresses accepts it.
PURPOSES = {"requests": 1, "frames": 1, "raft": 2}


def crc32c(payload):
    crc = 0xFFFFFFFF
    for byte in payload:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def frame(payload):
    return struct.pack("<II", len(payload), crc32c(payload)) + payload


BAD_FRAMES = {
    "garbage": GARBAGE,
    "an oversized frame": struct.pack("<II", 0xFFFFFFFF, 0) + GARBAGE,
    "a wrong checksum": frame(GARBAGE[:100])[:-1] + bytes([GARBAGE[99] ^ 1]),
    "an undecodable frame": frame(b"\xff" * 100),
}


def connect(cluster, purpose, certificate=None):
    """Connects to node 1. `certificate` is a path without its ending; without one, there is no TLS."""
    host, port = cluster.addresses[1][PURPOSES[purpose]].split(":")
    connection = socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS)
    if certificate is None:
        return connection
    context = ssl.create_default_context(cafile=cluster.folder / "ca.pem")
    if certificate:
        context.load_cert_chain(f"{certificate}.pem", f"{certificate}.key")
    return context.wrap_socket(connection, server_hostname="node-1.thalweg")


def greeting(cluster, purpose, magic=MAGIC, level=4, **of_cluster):
    """The first bytes that node 2 sends to node 1."""
    known = json.loads((cluster.data(1) / "cluster.json").read_text())["cluster"]
    fields = {"cluster": {**known, **of_cluster}, "from": 2, "directory": 7, "to": 1, "purpose": purpose}
    if level > 1:
        fields["process"] = {"incarnation": 1, "feature_level_max": level}
    return magic + frame(json.dumps(fields).encode())


def greet(connection, sent):
    connection.sendall(sent)
    with connection.makefile("rb") as received:
        length, _ = struct.unpack("<II", received.read(8))
        return json.loads(received.read(length))


def await_close(connection, sent=b""):
    """Fails with a timeout if the node keeps the connection open."""
    with connection, contextlib.suppress(ConnectionError, ssl.SSLError):
        connection.sendall(sent)
        while connection.recv(4096):
            pass


def check_serves(cluster, topic):
    cluster.create(topic, "min.insync.replicas=3")
    cluster.produce(topic, range(10))
    cluster.check(topic, range(10))
    cluster.healthy()


def bad_input_on_peer_listeners_leaves_the_cluster_healthy(cluster):
    certificate = cluster.folder / "node-2" if (cluster.folder / "ca.pem").exists() else None

    def greeted(purpose):
        connection = connect(cluster, purpose, certificate)
        assert greet(connection, greeting(cluster, purpose)) == {"Ok": None}
        return connection
    silent = [connect(cluster, purpose, it) for purpose in PURPOSES for it in {None, certificate}]
    idle = [greeted(purpose) for purpose in PURPOSES]
    for purpose in PURPOSES:
        for sent in BAD_FRAMES.values():
            await_close(connect(cluster, purpose), sent)
            await_close(connect(cluster, purpose, certificate), MAGIC + sent)
            await_close(greeted(purpose), sent)
    check_serves(cluster, "undisturbed")
    for connection in silent:
        await_close(connection)
    for connection in idle:
        connection.close()
    cluster.healthy()


def check_refused(connection, sent, reason):
    response = greet(connection, sent)
    assert reason in response["Err"]["other"], response
    await_close(connection)


def a_peer_of_another_cluster_or_version_is_told_why_it_is_refused(cluster):
    for purpose in PURPOSES:
        for sent, reason in [
            (greeting(cluster, purpose, id="foreign"), "its peer to another one, foreign"),
            (greeting(cluster, purpose, id="foreign", generation=9), "its peer to another one, foreign"),
            (greeting(cluster, purpose, level=1), "the cluster is at feature level 4"),
            (greeting(cluster, purpose, level=3), "supports only level 3"),
            (greeting(cluster, purpose, MAGIC[:-1] + b"\x63"), "of the peer protocol, the other 99"),
        ]:
            check_refused(connect(cluster, purpose, cluster.folder / "node-2"), sent, reason)
    check_serves(cluster, "after-greetings")


def a_certificate_of_another_authority_or_node_is_refused(cluster):
    foreign = cluster.folder / "foreign"
    cluster.run("cluster", "certs", "2", "--out", str(foreign))
    for purpose in PURPOSES:
        sent = greeting(cluster, purpose)
        check_refused(connect(cluster, purpose, cluster.folder / "node-3"), sent, "not that of node 2")
        for certificate in (foreign / "node-2", ""):
            # In TLS 1.3, a client learns of the refusal after its handshake is complete.
            with connect(cluster, purpose, certificate) as connection:
                try:
                    connection.recv(1)
                except ssl.SSLError as error:
                    assert "ALERT" in error.reason, error
                else:
                    raise AssertionError(f"the certificate {certificate!r} was not refused")
    check_serves(cluster, "after-certificates")


def rolling_restarts_turn_on_tls(cluster):
    cluster.use_tls()
    for optional in "true", "false":
        cluster.common.append(f"cluster.tls.optional={optional}")
        for node in 1, 2, 3:
            cluster.stop(node, signal.SIGTERM)
            cluster.start(node)
            cluster.healthy()
    check_serves(cluster, "with-tls")
    await_close(connect(cluster, "requests"), greeting(cluster, "requests"))


def with_tls(cluster):
    cluster.use_tls()
    cluster.form()


SUITES = [
    Suite(set_up=with_tls, variant="TLS", tests=[
        bad_input_on_peer_listeners_leaves_the_cluster_healthy,
        a_peer_of_another_cluster_or_version_is_told_why_it_is_refused,
        a_certificate_of_another_authority_or_node_is_refused,
    ]),
    Suite(set_up=Cluster.form, variant="plaintext", tests=[
        bad_input_on_peer_listeners_leaves_the_cluster_healthy,
        rolling_restarts_turn_on_tls,
    ]),
]
