"""Formats the results of reads and writes as JSON objects."""

from agent.cache.objects.core import version as versions
from agent.cache.objects.core.record import JSON, MSGPACK
from agent.cache.objects.interfaces import ReadResult, WriteResult
from agent.cache.objects.responses import ObjectRead, ObjectWritten, ReadDetails
from agent.runtime.api.json_bytes import key_json, value_json


def answer_json(key: bytes, result: ReadResult, now_ms: int) -> ObjectRead:
    """Format one read result, with `value` if it was found."""
    details: ReadDetails = {}
    if (record := result.record) is not None:
        details = {"version": versions.text(record.version), "age_s": max(now_ms - record.created_ms, 0) / 1000}
        if record.negative:
            details["negative"] = True
        else:
            details = {**details, "kind": kind_of(record.flags), **value_json(record.payload)}
    if result.degraded:
        details["degraded"] = result.degraded
    return {**key_json(key), "cache": result.layer, "found": result.found, **details}


def outcome_json(outcome: WriteResult) -> ObjectWritten:
    document: ObjectWritten = {"version": versions.text(outcome.version), "stored": list(outcome.stored)}
    if outcome.degraded:
        document["degraded"] = outcome.degraded
    return document


def kind_of(flags: int) -> str:
    return "json" if flags & JSON else "msgpack" if flags & MSGPACK else "octets"
