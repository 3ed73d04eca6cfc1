"""Encodes key-value records as JSON."""

from typing import Any

from agent.core.machine.records import Record
from agent.runtime.api.json_bytes import bytes_json


def record_json(key: bytes, record: Record, values: bool = True) -> dict[str, Any]:
    document: dict[str, Any] = bytes_json("key", key)
    if values:
        document.update(bytes_json("value", record.value))
    document["create_revision"] = record.create
    document["mod_revision"] = record.mod
    document["version"] = record.version
    document["lease"] = record.lease
    return document


def item_json(item: Any) -> dict[str, Any]:
    """An outcome's item: (key, value, create, mod, version, lease)."""
    key, value, create, mod, version, lease = item
    return record_json(key, Record(value, create, mod, version, lease))
