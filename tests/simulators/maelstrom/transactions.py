"""The txn workloads' part of the state machine: a map of keys to lists or registers, and transactions of reads, writes and appends."""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Footprint, Part, PartType
from agent.consensus.machine.shared import SharedState
from tests.simulators.maelstrom.messages import MALFORMED_REQUEST, RequestError, encode_value

READ: Final = "r"
WRITE: Final = "w"
APPEND: Final = "append"


class Transact(Struct, frozen=True, array_like=True, gc=False, tag="maelstrom.txn", forbid_unknown_fields=True):
    """An ordered list of micro-operations.

    The outcome has one item per operation: the JSON text that a read saw (a list of them for a list), otherwise None. Appending to a
    register fails with `invalid` and changes nothing.
    """

    operations: tuple[tuple[str, bytes, bytes], ...]


class Transactions(Part):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.values: dict[bytes, bytes | tuple[bytes, ...]] = {}

    def on_transact(self, command: Transact) -> Outcome:
        changes: dict[bytes, bytes | tuple[bytes, ...]] = {}
        seen: list[bytes | tuple[bytes, ...] | None] = []
        for kind, key, value in command.operations:
            before = changes[key] if key in changes else self.values.get(key)
            seen.append(before if kind == READ else None)
            if kind == WRITE:
                changes[key] = value
            elif kind == APPEND:
                if isinstance(before, bytes):
                    return Outcome("invalid", self.shared.revision, "append")
                changes[key] = (*(before or ()), value)
        self.values.update(changes)
        return Outcome("", self.shared.revision, seen)

    def freeze(self) -> Iterator[Any]:
        return iter(sorted(self.values.items()))

    def load(self, version: int, rows: Iterator[Any]) -> None:
        for row in rows:
            key, value = msgspec.convert(row, tuple[bytes, bytes | tuple[bytes, ...]])
            self.values[key] = value


def _footprint(command: Transact) -> Footprint:
    return frozenset(b"maelstrom/" + key for _, key, _ in command.operations)


TRANSACTIONS: Final = PartType("maelstrom.txn", 1, Transactions, (CommandType(Transact, Transactions.on_transact, keys=_footprint),))


def transact(micro_operations: list[Any]) -> Transact:
    """Parse a request's `txn`. Raises RequestError."""
    operations = []
    for one in micro_operations:
        if not (isinstance(one, list) and len(one) == 3 and one[0] in (READ, WRITE, APPEND)):
            raise RequestError(MALFORMED_REQUEST, f"txn: found {one!r}, expected [r|w|append, key, value]")
        operations.append((one[0], encode_value(one[1]), encode_value(one[2])))
    return Transact(tuple(operations))


def completed(micro_operations: list[Any], seen: Any) -> list[Any]:
    """Return the request's `txn` with the read results filled in."""
    return [[kind, key, _shown(read) if kind == READ else value] for (kind, key, value), read in zip(micro_operations, seen, strict=True)]


def _shown(read: Any) -> Any:
    if read is None:
        return None
    return msgspec.json.decode(read) if isinstance(read, bytes) else [msgspec.json.decode(one) for one in read]
