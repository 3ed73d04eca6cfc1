"""The rules that `endpoints.py` declares: the grants that a request needs, and the leases that it uses.

Rules parse requests with the handlers' own parsers, so both see the same keys.
"""

from collections.abc import Callable, Iterator
from typing import Final

from msgspec.json import Decoder

from agent.consensus.state import system_keys
from agent.consensus.state.bodies import BarrierBody, CasBody, CompareBody, HoldBody, KeyOp, PutOp, TxnBody
from agent.consensus.state.context import StateContext
from agent.consensus.state.kv import bounds
from agent.consensus.state.lease_owners import attached_keys
from agent.consensus.state.txn import range_of
from agent.consensus.state.watches import watched
from agent.consensus.state.websocket import WatchSocket
from agent.core.access import Operation, RequiredGrant
from agent.runtime.api.bodies import bytes_field
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import operation_of
from agent.runtime.api.plan import parse_int
from agent.runtime.api.websocket import wants_websocket

_CAS: Final = Decoder(CasBody)
_TXN: Final = Decoder(TxnBody)


def range_need(operation: Operation, start: bytes, end: bytes) -> RequiredGrant:
    return RequiredGrant("system" if system_keys.is_system_range(start, end) else "state", operation, start, end)


def _key(operation: Operation, key: bytes) -> RequiredGrant:
    return RequiredGrant("system" if system_keys.is_system_key(key) else "state", operation, key)


def _body_key(operation: Operation, field: str, body: CasBody | CompareBody | KeyOp | PutOp) -> RequiredGrant:
    return _key(operation, bytes_field(field, body.key, body.key_base64))


def named_key(call: Call) -> list[RequiredGrant]:
    return [_key(operation_of(call), call.plan.name)]


def key_range(call: Call) -> list[RequiredGrant]:
    return [range_need(operation_of(call), *bounds(call.plan))]


def compare_and_set(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("state")
    yield _body_key("write", "key", call.read_body(_CAS))


def transaction(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("state")
    body = call.read_body(_TXN)
    for index, compare in enumerate(body.compares):
        yield _body_key("read", f"if[{index}].key", compare)
    for branch, steps in (("then", body.then), ("else", body.otherwise)):
        for index, step in enumerate(steps):
            for kind, target in (("get", step.get), ("put", step.put), ("delete", step.delete)):
                if target is not None:
                    yield _body_key("read" if kind == "get" else "write", f"{branch}[{index}].{kind}.key", target)
            if step.range is not None:
                yield range_need("read", *range_of(f"{branch}[{index}].range", step.range))


def watch(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("state")
    if isinstance(call.stream, WatchSocket):  # an open socket is being checked again
        for opened in call.stream.watches.values():
            yield range_need("read", opened.start, opened.end)
    elif call.plan.parameters or not wants_websocket(call.plan.sender.head):
        yield range_need("read", *watched(call.plan))


def watched_range(call: Call) -> Iterator[RequiredGrant]:
    yield range_need("read", *watched(call.plan))


def named_primitive(call: Call) -> list[RequiredGrant]:
    """A lock, election, counter or barrier. Their names are apart from the keys, so none is reserved."""
    return [RequiredGrant("state", operation_of(call), call.plan.name)]


def _attached_keys(call: Call, kind: str) -> Iterator[RequiredGrant]:
    """Reading a lease or session lists its keys, and ending it deletes them."""
    state: StateContext = call.plan.route.owner
    machine = state.service.machine
    if machine is None:
        return
    for key in attached_keys(machine, parse_int(kind, call.plan.name, 1)):
        yield _key(operation_of(call), key)


def keys_of_lease(call: Call) -> Iterator[RequiredGrant]:
    return _attached_keys(call, "lease")


def keys_of_session(call: Call) -> Iterator[RequiredGrant]:
    return _attached_keys(call, "session")


# -- the leases that a request uses; 0 means none


def lease_in_path(call: Call) -> list[int]:
    return [parse_int("lease", call.plan.name, 1)]


def session_in_path(call: Call) -> list[int]:
    return [parse_int("session", call.plan.name, 1)]


def lease_in_query(call: Call) -> list[int]:
    return [call.plan.number("lease", 0)]


def lease_in_body(body: type[BarrierBody | CasBody | HoldBody]) -> Callable[[Call], list[int]]:
    decoder = Decoder(body)
    return lambda call: [call.read_body(decoder).lease]


def leases_in_transaction(call: Call) -> list[int]:
    body = call.read_body(_TXN)
    return [step.put.lease for step in (*body.then, *body.otherwise) if step.put is not None]
