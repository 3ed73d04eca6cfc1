"""Encodes and decodes bytes in JSON: as text if they are valid UTF-8, and otherwise in a `_base64` field."""

import base64
from typing import TypedDict


class KeyFields(TypedDict, total=False):
    key: str
    key_base64: str


class NameFields(TypedDict, total=False):
    name: str
    name_base64: str


class ValueFields(TypedDict, total=False):
    value: str
    value_base64: str


def key_json(data: bytes) -> KeyFields:
    try:
        return {"key": data.decode("utf-8")}
    except UnicodeDecodeError:
        return {"key_base64": to_base64(data)}


def name_json(data: bytes) -> NameFields:
    try:
        return {"name": data.decode("utf-8")}
    except UnicodeDecodeError:
        return {"name_base64": to_base64(data)}


def value_json(data: bytes) -> ValueFields:
    try:
        return {"value": data.decode("utf-8")}
    except UnicodeDecodeError:
        return {"value_base64": to_base64(data)}


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")


def from_base64(text: str) -> bytes | None:
    """Decode base64, or return None if it is invalid."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return None
