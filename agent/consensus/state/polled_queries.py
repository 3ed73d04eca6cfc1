"""Follows locks, barriers and keys at a replica of version 0.7, which answers every query at once with the API's JSON."""

import json
from typing import Any

from agent.consensus.machine.records import Event, Record
from agent.consensus.state.conditions import GONE, BarrierEmpty, BarrierOpen, Condition, ElectionChange, LockTurn
from agent.consensus.state.queries import Hold, KeyChange, ReadRequest, ReadResponse, Update
from agent.runtime.api.json_bytes import from_base64


def request_of(hold: Hold, events_max: int) -> ReadRequest:
    """The held query, together with the read that shows the same thing."""
    until = hold.until
    if not isinstance(until, KeyChange):
        part, name = until.topic
        return ReadRequest(f"GET /v1/{part}/{{name}}", name, {}, json=True, hold=hold)
    parameters = {
        "start": until.start,
        "end": until.end,
        "after": b"%d" % until.after,
        "limit": b"%d" % events_max,
        "values": b"true" if until.values else b"false",
    }
    return ReadRequest("GET /v1/events", b"", parameters, json=True, hold=hold)


def update_of(until: Condition | KeyChange, response: ReadResponse) -> Update:
    if response.status not in (200, 410):
        return Update(was_held=False)
    document = json.loads(response.body)
    if not isinstance(until, KeyChange):
        return Update(result=_result(until, document), was_held=False)
    if response.status == 410:
        return Update(revision=document["revision"], oldest=document["oldest"])
    return Update(events=tuple(map(_event, document["events"])), revision=document["revision"], was_held=document["more"])


def bytes_in(fields: dict[str, Any], name: str) -> bytes:
    text: str | None = fields.get(name)
    return text.encode() if text is not None else from_base64(fields.get(f"{name}_base64", "")) or b""


def _event(fields: dict[str, Any]) -> Event:
    key = bytes_in(fields, "key")
    if fields["type"] == "delete":
        return Event(fields["revision"], key, None, fields.get("expired", False))
    record = Record(bytes_in(fields, "value"), fields["create_revision"], fields["mod_revision"], fields["version"], fields["lease"])
    return Event(fields["revision"], key, record)


def _result(condition: Condition, document: dict[str, Any]) -> object:
    match condition:
        case ElectionChange():
            return None if document == condition.known else document
        case BarrierEmpty():
            return None if document["generation"] == condition.generation else condition.generation
        case BarrierOpen():
            is_listed = any(_is_claimant(condition, party) for party in document["inside"])
            lists_everyone = len(document["inside"]) < 100
            return GONE if lists_everyone and not is_listed else document["generation"] or None
        case LockTurn():
            return _turn(condition, document)


def _turn(condition: LockTurn, document: dict[str, Any]) -> object:
    holder = document.get("holder") or document.get("leader")
    if holder is None:
        return GONE
    if _is_claimant(condition, holder):
        return holder["token"]
    waiters = document.get("waiters", [])
    lists_everyone = len(waiters) == document.get("waiting", document.get("candidates"))
    is_listed = any(_is_claimant(condition, waiter) for waiter in waiters)
    return GONE if lists_everyone and not is_listed else None


def _is_claimant(condition: LockTurn | BarrierOpen, fields: dict[str, Any]) -> bool:
    return (fields["lease"], fields["owner"]) == (condition.lease, condition.owner)
