"""Encodes key-value records as JSON."""

from typing import Any

from agent.consensus.machine.records import Record
from agent.consensus.state.responses import Entry
from agent.runtime.api.json_bytes import ValueFields, key_json, value_json


def record_json(key: bytes, record: Record, values: bool = True) -> Entry:
    value: ValueFields = value_json(record.value) if values else {}
    return {
        **key_json(key),
        **value,
        "create_revision": record.create,
        "mod_revision": record.mod,
        "version": record.version,
        "lease": record.lease,
    }


def item_json(item: Any) -> Entry:
    """An outcome's item: (key, value, create, mod, version, lease)."""
    key, value, create, mod, version, lease = item
    return record_json(key, Record(value, create, mod, version, lease))
