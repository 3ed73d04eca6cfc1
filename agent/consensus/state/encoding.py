"""Encodes records, watch events, locks and elections as JSON."""

from itertools import islice
from typing import Any, Final

from agent.consensus.machine.locks import LockState
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.records import Event, Record
from agent.consensus.state import responses
from agent.consensus.state.responses import Claimant, Election, Entry, Holder, Lock
from agent.runtime.api.json_bytes import ValueFields, key_json, name_json, value_json
from agent.runtime.api.wire import to_json

WAITERS_LISTED_MAX: Final = 100
MEMO_MAX: Final = 1_024
_memo: Final[dict[tuple[int, bytes, bool], tuple[Event, bytes]]] = {}


def _change_json(event: Event, values: bool) -> responses.Change:
    details: responses.ChangeDetails = {"expired": True} if event.expired and event.record is None else {}
    if event.record is None:
        return {**key_json(event.key), **details, "revision": event.revision}
    return {**record_json(event.key, event.record, values), **details, "revision": event.revision}


def event_json(event: Event, values: bool) -> responses.Event:
    return {"type": "delete" if event.record is None else "put", **_change_json(event, values)}


def event_text(event: Event, values: bool) -> bytes:
    """Encode a server-sent event without its `id` line, once for all watchers. JSON escapes any line breaks."""
    key = (event.revision, event.key, values)
    cached = _memo.get(key)
    if cached is not None and cached[0] is event:
        return cached[1]
    name = b"delete" if event.record is None else b"put"
    text = b"event: %b\ndata: %b\n\n" % (name, to_json(_change_json(event, values)))
    if len(_memo) >= MEMO_MAX:
        _memo.clear()
    _memo[key] = (event, text)
    return text


def holder_json(lock: LockState | None) -> Holder | None:
    if lock is None:
        return None
    lease, owner = lock.holder
    return {"lease": lease, "owner": owner, "token": lock.token, **value_json(lock.value)}


def lock_json(machine: Machine, name: bytes) -> Lock:
    lock = machine.locks.table.get(name)
    waiting = lock.waiting if lock is not None else {}
    waiters: list[Claimant] = [{"lease": lease, "owner": owner} for lease, owner in islice(waiting, WAITERS_LISTED_MAX)]
    return {**name_json(name), "holder": holder_json(lock), "waiters": waiters, "waiting": len(waiting)}


def election_json(machine: Machine, name: bytes) -> Election:
    lock = machine.elections.table.get(name)
    return {**name_json(name), "leader": holder_json(lock), "candidates": len(lock.waiting) if lock else 0}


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
