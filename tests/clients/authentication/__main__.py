"""OAUTHBEARER and principal mapping rules with real clients, on a single broker and on a cluster."""

import contextlib
import json
import os
import socket
import struct
import time

import kafka
import wire
from authentication import credentials
from authentication.issuer import AUDIENCE, NAME, Issuer
from confluent_kafka import KafkaError, Producer
from harness.operated import CLIENT, Operated, read_messages, send, value
from harness.runner import Suite, options, run_suites, workspace
from kafka.net.sasl.oauth import AbstractTokenProvider
from rig import TIMEOUT_SECONDS, free_address, get, split, until

SASL_HANDSHAKE, SASL_AUTHENTICATE = 17, 36
DENIED = {KafkaError.TOPIC_AUTHORIZATION_FAILED}
#: An idempotent producer without any ACL fails earlier, when it asks for a producer id.
NOT_IDEMPOTENT = {"enable.idempotence": False}


class Rig(Operated):
    """Listener 0 is the operator's, 1 requires SASL, and 2 a certificate. There is no SCRAM user."""

    def __init__(self, thalweg, folder):
        super().__init__(thalweg, folder)
        self.issuer = Issuer(self.folder)
        self.mutual = {node: free_address() for node in self.own}
        self.use_logins()
        self.common += [
            "security.authorization=true", "security.super_users=User:ANONYMOUS;User:admin",
            f"security.oauth.jwks_url={self.issuer.https}/keys", "security.oauth.jwks_ca=root.pem",
            f"security.oauth.issuer={NAME}", f"security.oauth.audience=other,{AUDIENCE}",
            r"security.principal_mapping_rules=RULE:^(1\.2\.840[\d.]+=#\w+,)?CN=([^,]+),OU=Apps$/$2/L"]
        for node, own in self.own.items():
            own += [f"listeners.2.address={self.mutual[node]}", "listeners.2.tls.certificate=server.pem",
                    "listeners.2.tls.key=server.key", "listeners.2.tls.client_ca=root.pem"]

    def set_up(self):
        self.single()
        self.create("orders")
        self.ask("acl", "add", "alice", "--allow=read,write", "--topic=orders")

    def restart_with(self, *settings):
        self.stop(1)
        self.single(*(f"--set={it}" for it in settings))

    def check_alive(self):
        super().check_alive()
        # The header and the claims of every token start like this.
        assert not any("eyJh" in (text := log.read_text()) or "eyJp" in text
                       for log in self.folder.glob("node-*.log")), "a token is in the log"

    def oidc(self, user):
        return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER",
                "sasl.oauthbearer.method": "oidc", "sasl.oauthbearer.extensions": "cluster=a,pool=b",
                "sasl.oauthbearer.client.id": user, "sasl.oauthbearer.client.secret": "dummy",
                "sasl.oauthbearer.token.endpoint.url": f"{self.issuer.http}/token"}

    def certificate(self, subject):
        self.issuer.certify("client", subject)
        return {"security.protocol": "SSL", "ssl.ca.location": f"{self.folder}/root.pem",
                "ssl.certificate.location": f"{self.folder}/client.pem",
                "ssl.key.location": f"{self.folder}/client.key"}

    def error_with(self, token, command="topic list", node=1):
        """The error of a command that signs in with the token; empty if it succeeds."""
        (self.folder / "token").write_text(f"{token}\n")
        done = self.attempt(*command.split(), "--token-file=token", "--broker", self.logins[node])
        return done.stderr if done.returncode else ""

    def await_log(self, text):
        until(f"{text!r} in the log", lambda: text in self.log(1).read_text())


def librdkafka_gets_a_token_and_has_the_acls_and_quota_of_its_user(rig):
    assert not send(rig.logins[1], "orders", range(3), rig.oidc("alice"))
    rig.ask("acl", "add", "alice", "--allow=read", "--group=none")
    found = read_messages(rig.logins[1], "orders", settings=rig.oidc("alice"))
    assert [it.value() for it in found] == [value(it) for it in range(3)]
    assert send(rig.logins[1], "orders", [0], {**rig.oidc("bob"), **NOT_IDEMPOTENT}) == DENIED
    rig.ask("acl", "add", "slow", "--allow=write", "--topic=orders")
    rig.ask("quota", "set", "--for-user=slow", "--producer-byte-rate=50")
    pauses = []
    assert not send(rig.logins[1], "orders", [3], {**rig.oidc("slow"), "throttle_cb": pauses.append})
    assert any(it.throttle_time > 0 for it in pauses)


def kafka_python_signs_in_with_a_large_token(rig):
    class Provider(AbstractTokenProvider):
        def token(self):
            return rig.issuer.token("alice", groups=[f"{it:036}" for it in range(1000)])

        def extensions(self):
            return {"trace": "1"}
    producer = kafka.KafkaProducer(bootstrap_servers=rig.logins[1], security_protocol="SASL_PLAINTEXT",
                                   sasl_mechanism="OAUTHBEARER", sasl_oauth_token_provider=Provider())
    with contextlib.closing(producer):
        offset = producer.send("orders", b"python").get(TIMEOUT_SECONDS).offset
    assert read_messages(rig.address(), "orders", offset)[0].value() == b"python"


def a_client_learns_why_its_token_is_rejected(rig):
    errors, token = [], rig.issuer.token("alice", aud="payroll")
    producer = Producer({**CLIENT, "bootstrap.servers": rig.logins[1], "security.protocol": "SASL_PLAINTEXT",
                         "sasl.mechanism": "OAUTHBEARER", "error_cb": errors.append,
                         "oauth_cb": lambda _: (token, time.time() + 3600)})
    until("the reason", lambda: producer.poll(0.1) and any("`aud`" in it.str() for it in errors))
    assert "has expired" in rig.error_with(rig.issuer.token("alice", exp=1))
    signed = rig.issuer.token("admin").rpartition(".")[0]
    for signature in token.rpartition(".")[2], "", "AAAA":
        assert "signature is invalid" in rig.error_with(f"{signed}.{signature}")
    assert "only the access token" in rig.error_with(json.dumps({"access_token": token}))


def rules_give_a_certificate_its_user(rig):
    assert not send(rig.mutual[1], "orders", [0], rig.certificate("/OU=Apps/CN=Alice/emailAddress=a@b"))
    bob = {**rig.certificate("/OU=Apps/CN=Bob"), **NOT_IDEMPOTENT}
    assert send(rig.mutual[1], "orders", [0], bob) == DENIED
    assert_disconnected(rig, rig.certificate("/CN=alice"), "no rule for the subject")


def a_certificate_without_a_subject_is_not_anonymous(rig):
    for rules, reason in [("RULE:(.*)/$1/", "an empty or unprintable result"), ("", "an empty subject")]:
        rig.restart_with(f"security.principal_mapping_rules={rules}")
        assert_disconnected(rig, rig.certificate("/"), reason)


def acls_match_both_spellings_of_a_subject_and_denials_are_logged(rig):
    rig.restart_with("security.principal_mapping_rules=")
    client = {**rig.certificate("/CN=app/emailAddress=a@b"), **NOT_IDEMPOTENT}
    principal = "User:1.2.840.113549.1.9.1=#1603614062,CN=app"
    rig.ask("acl", "add", "User:EMAIL=a@b,CN=app", "--allow=write", "--topic=orders")
    assert not send(rig.mutual[1], "orders", [0], client)
    as_bob = {**client, **rig.oidc("bob"), "security.protocol": "SASL_SSL"}
    assert send(rig.mutual[1], "orders", [0], as_bob) == DENIED
    assert not rig.error_with(rig.issuer.token("lister"))
    rig.ask("acl", "add", principal, "--deny=write", "--topic=orders")
    assert send(rig.mutual[1], "orders", [0], client) == DENIED
    rig.await_log(f'principal={principal} host=127.0.0.1 operation=Write resource=Topic name="orders"')
    assert "lister" not in rig.log(1).read_text()


def a_certificate_of_version_1_is_refused_with_the_reason(rig):
    client, reason = rig.certificate("/CN=old"), "X.509 version 1 is not supported"
    rig.issuer.lower_version("client")
    assert_disconnected(rig, client, reason)
    done = rig.attempt("serve", *rig.settings(4), "--set=cluster.enabled=false",
                       "--set=listeners.2.tls.certificate=client.pem", "--set=listeners.2.tls.key=client.key")
    assert done.returncode and reason in done.stderr, done.stderr


def assert_disconnected(rig, client, reason):
    producer = Producer({**CLIENT, "bootstrap.servers": rig.mutual[1], **client})
    producer.produce("orders", b"refused")
    rig.await_log(reason)
    assert producer.flush(0) == 1
    producer.purge()
    producer.flush(TIMEOUT_SECONDS)


def invalid_settings_stop_the_start(rig):
    for setting, reason in [("principal_mapping_rules=DEFAULT,RULE:(/x/", "rule 2: invalid pattern"),
                            ("oauth.issuer=", "also set security.oauth.issuer"),
                            ("oauth.jwks_url=", "also set security.oauth.jwks_url"),
                            ("oauth.jwks_url=keys.json", "must start with"),
                            ("oauth.jwks_ca=missing.pem", "jwks_ca=missing.pem")]:
        done = rig.attempt("serve", *rig.settings(4), "--set=cluster.enabled=false",
                           f"--set=security.{setting}")
        assert done.returncode and reason in done.stderr, done.stderr


def a_cluster_authorizes_tokens_and_certificates_on_every_node(rig):
    rig.stop(1)
    # No rule matches the certificates of the nodes.
    rig.use_tls()
    rig.form()
    for node in rig.running:
        create = f"topic create on-{node}"
        assert "acl add" in rig.error_with(rig.issuer.token("alice"), create, node)
        assert not (error := rig.error_with(rig.issuer.token("admin"), create, node)), error
    rig.place("orders", [3, 2, 1])
    assert not send(rig.logins[2], "orders", [0], rig.oidc("alice"))
    assert not send(rig.mutual[2], "orders", [0], rig.certificate("/OU=Apps/CN=Alice"))


def keys_rotate_and_outlast_an_outage(rig):
    issuer, algorithms = rig.issuer, ["ES256", "ES384", "RS384", "RS512", "PS256", "PS384", "PS512"]
    # The broker starts although it cannot use the issuer.
    rig.restart_with("security.oauth.jwks_ca=")
    rig.await_log("UnknownIssuer")
    issuer.fault = 200, {"keys": [], "padding": "x" * (1 << 20)}
    token_file = rig.folder / "jwks-token"
    settings = [f"security.oauth.jwks_url={issuer.http}/keys", f"security.oauth.jwks_token_file={token_file}"]
    rig.use_admin_ports(1)

    def readiness():
        return get(rig.admin_addresses[1], "/readyz").body
    token_file.write_text("first\n")
    rig.restart_with(*settings)
    rig.await_log("over the limit")
    until("the reason in /readyz", lambda: "no signing key" in readiness())
    token_file.write_text("renewed\n")
    issuer.fault = None
    assert not rig.error_with(issuer.token("alice"))
    issuer.keys.clear()
    for algorithm in algorithms:
        issuer.add_key(algorithm)
    assert not rig.error_with(issuer.token("alice", "ES256"))
    assert issuer.authorization == "Bearer renewed"
    issuer.fault = 503, {"keys": []}
    assert "cannot fetch" in rig.error_with(issuer.token("alice"))
    until("the saved keys", lambda: "PS512" in (rig.data(1) / "issuer-keys.json").read_text())
    rig.restart_with(*settings)
    until("readiness", lambda: readiness().startswith("ready"))
    for algorithm in algorithms:
        assert not rig.error_with(issuer.token("alice", algorithm)), algorithm


def librdkafka_reauthenticates_on_the_same_connection(rig):
    rig.restart_with("security.session_lifetime_ms=2s")
    brokers, errors = [], []
    producer = Producer({**CLIENT, **rig.oidc("alice"), "bootstrap.servers": rig.logins[1],
                         "statistics.interval.ms": 200,
                         "stats_cb": lambda text: brokers.extend(json.loads(text)["brokers"].values())})

    def has_renewed_twice():
        producer.produce("orders", b"x", callback=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_SECONDS) == 0 and not any(errors), errors
        return any(it["req"].get("SaslAuthenticate", 0) >= it["connects"] + 2 for it in brokers)
    until("two re-authentications", has_renewed_twice)


def after_its_token_expires_a_client_may_only_reauthenticate(rig):
    rig.restart_with("limits.client_timeout_ms=2s", "security.oauth.clock_skew_ms=0")

    def call(stream, key, body):
        request = struct.pack(">hhih", key, 1, 0, -1) + body
        stream.write(struct.pack(">i", len(request)) + request)
        stream.flush()
        return stream.read(int.from_bytes(stream.read(4), "big"))[4:]

    def log_in(stream, seconds):
        """The session's lifetime in ms, or 0."""
        call(stream, SASL_HANDSHAKE, wire.string("OAUTHBEARER"))
        message = f"n,,\1auth=Bearer {rig.issuer.token('alice', exp=time.time() + seconds)}\1\1".encode()
        return int.from_bytes(call(stream, SASL_AUTHENTICATE, struct.pack(">i", len(message)) + message)[-8:],
                              "big")

    def attempt(renews):
        """It is repeated if the machine is too slow for the short token."""
        with (contextlib.suppress(ConnectionError),
              socket.create_connection(split(rig.logins[1]), TIMEOUT_SECONDS) as connection,
              connection.makefile("rwb") as stream):
            if not (lifetime_ms := log_in(stream, 2)):
                return False
            assert lifetime_ms <= 2000
            time.sleep(2.5)
            if renews and not log_in(stream, 3600):
                return False
            assert bool(call(stream, wire.METADATA, struct.pack(">i", 0))) == renews
            return True
    until("a renewal after an idle time", lambda: attempt(True))
    until("the end of an expired session", lambda: attempt(False))
    rig.await_log("session has expired")


SUITES = [
    *(Suite(tests, Rig.set_up) for tests in credentials.SUITES),
    Suite([librdkafka_gets_a_token_and_has_the_acls_and_quota_of_its_user,
           kafka_python_signs_in_with_a_large_token,
           a_client_learns_why_its_token_is_rejected,
           rules_give_a_certificate_its_user,
           a_certificate_of_version_1_is_refused_with_the_reason,
           invalid_settings_stop_the_start,
           a_cluster_authorizes_tokens_and_certificates_on_every_node], Rig.set_up),
    Suite([librdkafka_reauthenticates_on_the_same_connection,
           after_its_token_expires_a_client_may_only_reauthenticate,
           a_certificate_without_a_subject_is_not_anonymous,
           acls_match_both_spellings_of_a_subject_and_denials_are_logged,
           keys_rotate_and_outlast_an_outage], Rig.set_up),
]

if __name__ == "__main__":
    os.environ["no_proxy"] = "*"
    asked = options(__doc__).parse_args()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Rig)
