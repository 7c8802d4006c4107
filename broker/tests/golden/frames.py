#!/usr/bin/env python3
"""Writes `frames.txt`: one request and one response of every advertised API and version.

They are encoded by kio, a codec generated from Kafka's own schemas and unrelated to the broker's:

    python3 -m venv venv && venv/bin/pip install kio==0.6.5
    venv/bin/python broker/tests/golden/frames.py > broker/tests/golden/frames.txt

A line is: API key, version, `request` or `response`, the frame in hex without its length in front.
Values are drawn from a fixed seed, so that a second run writes the same file.
"""

import datetime
import io
import random
import types
import typing
import uuid
from dataclasses import MISSING, fields, is_dataclass

from kio.index import load_payload_module
from kio.schema.errors import ErrorCode
from kio.serial import entity_writer
from kio.static.constants import EntityType
from kio.static.primitive import Records

ADVERTISED = """0:3-12 1:4-16 2:1-11 3:0-13 8:2-9 9:1-9 10:0-6 11:0-9 12:0-4 13:0-5 14:0-5 15:0-5 16:0-5
    17:0-1 18:0-4 19:2-7 20:1-6 21:0-2 22:0-5 23:2-4 29:1-3 30:1-3 31:1-3 32:1-4 33:0-2 35:1-4 36:0-2 37:0-3
    42:0-2 43:0-2 44:0-1 45:0-1 46:0-0 47:0-0 48:0-1 49:0-1 50:0-0 51:0-0 60:0-2
    68:0-1 69:0-1 24:0-3 25:0-4 26:0-5 27:1-1 28:0-5 61:0-0 65:0-0 66:0-2 55:0-2 57:0-2 74:0-1"""
WORDS = ["orders", "a", "größe", "x-1", "payments.eu", ""]


def value(kind, draw):
    """Something of this type, with every list filled and one optional value in four absent."""
    options = typing.get_args(kind)
    if typing.get_origin(kind) in (typing.Union, types.UnionType):
        present = [option for option in options if option is not types.NoneType]
        return None if draw.random() < 0.25 else value(present[0], draw)
    if typing.get_origin(kind) is tuple:
        return tuple(value(options[0], draw) for _ in range(draw.randint(1, 2)))
    if is_dataclass(kind):
        hints = typing.get_type_hints(kind)
        return kind(**{field.name: value(hints[field.name], draw) for field in fields(kind)})
    if kind is ErrorCode:
        return draw.choice(list(ErrorCode))
    if kind is bool:
        return draw.random() < 0.5
    if kind is uuid.UUID:
        return uuid.UUID(int=draw.getrandbits(128))
    if issubclass(kind, datetime.datetime):
        return datetime.datetime.fromtimestamp(draw.randrange(1 << 31), datetime.UTC)
    if issubclass(kind, datetime.timedelta):
        return datetime.timedelta(milliseconds=draw.randrange(1 << 31))
    if issubclass(kind, bytes) or kind is Records:
        return draw.randbytes(draw.randint(0, 9))
    if issubclass(kind, str):
        return draw.choice(WORDS)
    if issubclass(kind, float):
        return draw.random() * 1e9
    return draw.randint(kind.__low__, kind.__high__)


def frame(key, version, direction):
    """The header of this version and a body behind it."""
    draw = random.Random(f"{key} {version} {direction.name}")
    module = load_payload_module(key, version, direction)
    payload = next(kind for kind in vars(module).values()
                   if getattr(kind, "__type__", None) is direction)
    header = payload.__header_schema__
    known = {"correlation_id": draw.randrange(1 << 31), "client_id": "thalweg", "request_api_key": key,
             "request_api_version": version}
    out = io.BytesIO()
    entity_writer(header)(out, header(**{field.name: known[field.name] for field in fields(header)}))
    entity_writer(payload)(out, value(payload, draw))
    return out.getvalue()


for api in ADVERTISED.split():
    key, first, last = map(int, api.replace(":", "-").split("-"))
    for version in range(first, last + 1):
        for direction in (EntityType.request, EntityType.response):
            print(key, version, direction.name, frame(key, version, direction).hex())
