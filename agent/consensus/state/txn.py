"""Request handler for transactions: comparisons select one of two operation lists, applied in one revision."""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from agent.consensus.machine import commands as c
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.sorted_keys import end_of_prefix
from agent.consensus.state.bodies import NUMBERS, OPERATORS, CompareBody, OpBody, RangeOp, TxnBody
from agent.consensus.state.context import StateContext
from agent.consensus.state.encoding import item_json
from agent.consensus.state.kv import counted
from agent.consensus.state.responses import OperationResult, TxnResult
from agent.consensus.state.system_keys import visible_spans
from agent.consensus.state.writes import answer_outcome, value_of
from agent.runtime.api.bodies import bytes_field
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad

_TXN: Final = msgspec.json.Decoder(TxnBody)


def txn(api: StateContext, call: Call) -> None:
    body = call.read_body(_TXN)
    compares = tuple(_compare(f"if[{index}]", item) for index, item in enumerate(body.compares))
    then = tuple(_operation(f"then[{index}]", item) for index, item in enumerate(body.then))
    otherwise = tuple(_operation(f"else[{index}]", item) for index, item in enumerate(body.otherwise))

    def done(call: Call, outcome: Outcome) -> None:
        succeeded, results = value_of(outcome)
        operations = then if succeeded else otherwise
        remaining = iter(results)
        documents = [_result(operation, _next_result(operation, remaining)) for operation in operations]
        answer_outcome(call, TxnResult(succeeded=succeeded, revision=outcome.revision, results=documents), outcome)

    api.writes.submit(call, c.Txn(compares, _split_ranges(then), _split_ranges(otherwise)), done)


def _split_ranges(operations: tuple[c.Op, ...]) -> tuple[c.Op, ...]:
    """Make ranges skip the system's keys."""
    split: list[c.Op] = []
    for operation in operations:
        if isinstance(operation, c.OpRange):
            split += [c.OpRange(*span, operation.limit) for span in visible_spans(operation.start, operation.end)]
        else:
            split.append(operation)
    return tuple(split)


def _next_result(operation: c.Op, results: Iterator[Any]) -> Any:
    """Take one operation's result, joining the parts of a split range."""
    if not isinstance(operation, c.OpRange):
        return next(results)
    items: list[Any] = []
    more = False
    for part, truncated in [next(results) for _ in visible_spans(operation.start, operation.end)]:
        if not more:
            items += part
            more = truncated
    return items[: operation.limit or None], more or 0 < operation.limit < len(items)


def _compare(where: str, body: CompareBody) -> c.Compare:
    op = OPERATORS.get(body.op)
    if op is None:
        raise bad(f"{where}.op", body.op, "one of " + " ".join(OPERATORS))
    key = bytes_field(f"{where}.key", body.key, body.key_base64)
    numbers = [(name, getattr(body, name)) for name in NUMBERS if getattr(body, name) is not None]
    with_value = body.value is not None or body.value_base64 is not None
    if len(numbers) + with_value != 1:
        raise bad(where, f"{len(numbers) + with_value} things to compare", f"one of value, {', '.join(NUMBERS)}")
    if with_value:
        return c.Compare(key, c.Check(c.VALUE, op, octets=bytes_field(f"{where}.value", body.value, body.value_base64)))
    name, number = numbers[0]
    return c.Compare(key, c.Check(NUMBERS[name], op, counted(f"{where}.{name}", number)))


def _operation(where: str, body: OpBody) -> c.Op:
    given = [name for name in ("put", "get", "delete", "range") if getattr(body, name) is not None]
    if len(given) != 1:
        raise bad(where, ", ".join(given) or "nothing", "one of put, get, delete, range")
    if body.put is not None:
        put = body.put
        key = bytes_field(f"{where}.put.key", put.key, put.key_base64)
        return c.OpPut(key, bytes_field(f"{where}.put.value", put.value, put.value_base64), counted(f"{where}.put.lease", put.lease))
    if body.get is not None:
        return c.OpGet(bytes_field(f"{where}.get.key", body.get.key, body.get.key_base64))
    if body.delete is not None:
        return c.OpDelete(bytes_field(f"{where}.delete.key", body.delete.key, body.delete.key_base64))
    assert body.range is not None
    start, end = range_of(f"{where}.range", body.range)
    return c.OpRange(start, end, counted(f"{where}.range.limit", body.range.limit))


def range_of(where: str, body: RangeOp) -> tuple[bytes, bytes]:
    """Return the range [start, end)."""
    if body.prefix is not None or body.prefix_base64 is not None:
        prefix = bytes_field(f"{where}.prefix", body.prefix, body.prefix_base64)
        return prefix, end_of_prefix(prefix)
    return bytes_field(f"{where}.start", body.start, body.start_base64, b""), bytes_field(f"{where}.end", body.end, body.end_base64, b"")


def _result(operation: c.Op, result: Any) -> OperationResult:
    if isinstance(operation, c.OpPut):
        return {"put": {"version": result}}
    if isinstance(operation, c.OpDelete):
        return {"delete": {"deleted": result}}
    if isinstance(operation, c.OpGet):
        return {"get": item_json(result) if result is not None else None}
    items, more = result
    return {"range": {"items": [item_json(item) for item in items], "more": more}}
