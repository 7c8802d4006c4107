"""What a driver in Python has in common with the others: commands and answers are lines of JSON.

A driver makes one client library do what the suite asks. It answers {"ok": ...}, {"error": "why"}, or
{"unsupported": "why"} for what the library has no call for.
"""

import json
import os
import sys
import traceback

#: The deadline of whatever a driver waits for.
SECONDS = 240


class Unsupported(Exception):
    """The library can't do that."""


def login() -> tuple[str, str, str] | None:
    """The SASL mechanism, user and password that the suite gives this driver, if any."""
    if "CERTIFY_MECHANISM" not in os.environ:
        return None
    return os.environ["CERTIFY_MECHANISM"], os.environ["CERTIFY_USER"], os.environ["CERTIFY_PASSWORD"]


def librdkafka_login() -> dict[str, str]:
    """The login as settings of librdkafka."""
    if not (given := login()):
        return {}
    names = "sasl.mechanism", "sasl.username", "sasl.password"
    return {"security.protocol": "SASL_PLAINTEXT", **dict(zip(names, given, strict=True))}


def librdkafka_producer(records, acks=None, compression=None, idempotent=None):
    """Only the settings that a command asks for. The default size limit is just too small for 1 MB."""
    settings = {"acks": acks, "compression.type": compression, "enable.idempotence": idempotent,
                "message.max.bytes": 2_000_000 if isinstance(records[0]["value"], dict) else None}
    return {name: str(value).lower() for name, value in settings.items() if value is not None}


def python_producer(acks=None, compression="none", idempotent=None):
    """The same for kafka-python and aiokafka."""
    settings = {"acks": acks if acks in (None, "all") else int(acks), "enable_idempotence": idempotent,
                "compression_type": None if compression == "none" else compression}
    return {name: value for name, value in settings.items() if value is not None}


def python_login() -> dict[str, str]:
    """The login as arguments of kafka-python and aiokafka."""
    if not (given := login()):
        return {}
    names = "sasl_mechanism", "sasl_plain_username", "sasl_plain_password"
    return {"security_protocol": "SASL_PLAINTEXT", **dict(zip(names, given, strict=True))}


def text(value):
    """Bytes as the suite compares them: long ones by length, so that answers stay short."""
    if value is None:
        return None
    return value.decode() if len(value) < 1000 else {"fill": len(value)}


def filled(value):
    """A value of a command: text, none, or {"fill": n} for n bytes."""
    if isinstance(value, dict):
        return b"x" * value["fill"]
    return None if value is None else value.encode()


def headers(record):
    """The headers of a record in a command, as the libraries take them."""
    return [(name, value.encode()) for name, value in record.get("headers", [])]


def found(record):
    """A record of kafka-python or aiokafka as the suite compares it."""
    return {"offset": record.offset, "partition": record.partition, "key": text(record.key),
            "value": text(record.value), "headers": [[name, text(value)] for name, value in record.headers],
            "time": record.timestamp}


def serve(client, wait=lambda answer: answer):
    """Answers commands with the methods of `client` until there are no more; `wait` ends what they began."""
    for line in sys.stdin:
        command = json.loads(line)
        name = command.pop("do")
        try:
            method = getattr(client, name, None)
            if method is None:
                raise Unsupported("it has no call for that")
            answer = {"ok": wait(method(**command))}
        except Unsupported as error:
            answer = {"unsupported": str(error)}
        except Exception as error:  # noqa: BLE001: whatever it is, the suite tells of it
            traceback.print_exc(file=sys.stderr)
            answer = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(answer), flush=True)
