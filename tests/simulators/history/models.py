"""Sequential specifications for the linearizability checker.

A model's `step` returns the next state, or `REFUSED` if the operation's output is impossible in this state. An unknown outcome
matches any output. States are hashable and compare by value.
"""

from collections.abc import Hashable
from typing import Any, Final, Protocol, cast

from tests.simulators.history.operation import Operation


class Refused:
    """The type of `REFUSED`."""

    def __repr__(self) -> str:
        return "REFUSED"


REFUSED: Final = Refused()


class Model(Protocol):
    name: str
    by_key: bool
    """Whether keys are independent, so each can be checked alone (Herlihy and Wing, 1990: linearizability is local)."""

    @property
    def initial(self) -> Hashable: ...

    def step(self, state: Any, operation: Operation) -> Any: ...

    def reads_only(self, operation: Operation) -> bool:
        """Whether the operation, given its output, never changes the state. It can then be linearized as soon as its output matches."""

    def touches(self, operation: Operation) -> frozenset[Any] | None:
        """Return the keys touched. Operations with disjoint sets commute; None conflicts with everything."""

    def narrowed(self, operations: list[Operation]) -> tuple[Model, list[Operation]]:
        """Preprocess the history. Return a stricter model that prunes dead ends, and the operations that matter."""


class OneKey:
    """Base class for models that check each key independently."""

    by_key = True

    def touches(self, operation: Operation) -> frozenset[Any] | None:
        return None

    def narrowed(self, operations: list[Operation]) -> tuple[Model, list[Operation]]:
        return cast(Model, self), operations


class Register(OneKey):
    """`read` → value, `write v`, `cas old new` → whether it succeeded. An absent key reads None, and writing None deletes."""

    name = "register"
    initial = None

    def step(self, state: Any, operation: Operation) -> Any:
        name = operation.name
        if name == "read":
            return state if operation.output == state or not operation.known else REFUSED
        if name == "write":
            return operation.args[0]
        old, new = operation.args
        if not operation.known:
            return new if old == state else state
        if (old == state) != operation.output:
            return REFUSED
        return new if operation.output else state

    def reads_only(self, operation: Operation) -> bool:
        return operation.name == "read" or (operation.name == "cas" and operation.known and not operation.output)


class Counter(OneKey):
    """`add n` → the new sum (None if the client got only an acknowledgement), `read` → the sum."""

    name = "counter"
    initial = 0

    def step(self, state: Any, operation: Operation) -> Any:
        after = state + operation.args[0] if operation.name == "add" else state
        output = operation.output
        if not operation.known or output == after or (output is None and operation.name == "add"):
            return after
        return REFUSED

    def reads_only(self, operation: Operation) -> bool:
        return operation.name == "read"


class Values:
    """The state of all keys, compared by value. Its hash is cached, since a transaction changes only a few."""

    __slots__ = ("_mark", "table")

    def __init__(self, table: dict[Any, Any], mark: int) -> None:
        self.table = table
        self._mark = mark

    def __hash__(self) -> int:
        return self._mark

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Values) and self._mark == other._mark and self.table == other.table

    def __repr__(self) -> str:
        return repr(self.table)

    def with_changes(self, changes: dict[Any, Any]) -> Values:
        mark = self._mark
        for key, value in changes.items():
            before = self.table.get(key)
            mark ^= hash((key, value)) ^ (hash((key, before)) if before is not None else 0)
        return Values({**self.table, **changes}, mark)


class Transactions:
    """`txn` of micro-operations ("r", key, None), ("w", key, value), ("append", key, value) → the same with what was read filled in.

    The state is all keys at once, so this checks strict serializability. A list that is absent reads None.
    """

    name = "map of transactions"
    initial: Hashable = Values({}, 0)
    by_key = False

    def __init__(self) -> None:
        self._longest: dict[Any, tuple[Any, ...]] = {}
        """The longest list read from each append-only key. Every state of the key is a prefix or an extension of it."""

    def narrowed(self, operations: list[Operation]) -> tuple[Model, list[Operation]]:
        """Drop transactions with an unknown outcome whose writes were never read."""
        model = Transactions()
        seen: set[Any] = set()
        written = {key for one in operations for kind, key, _ in one.args[0] if kind == "w"}
        for one in operations:
            for kind, key, value in one.output if one.known else ():
                if kind != "r" or value is None:
                    continue
                seen.update((key, item) for item in (value if isinstance(value, tuple) else (value,)))
                if key not in written and isinstance(value, tuple) and len(value) > len(model._longest.get(key, ())):
                    model._longest[key] = value
        return model, [one for one in operations if one.known or any((key, value) in seen for _, key, value in one.args[0])]

    def step(self, state: Any, operation: Operation) -> Any:
        table = state.table
        changes: dict[Any, Any] = {}
        output = operation.output if operation.known else operation.args[0]
        for (kind, key, value), (_, _, seen) in zip(operation.args[0], output, strict=True):
            before = changes[key] if key in changes else table.get(key)
            if kind == "r":
                if operation.known and before != seen:
                    return REFUSED
            elif kind == "w":
                changes[key] = value
            else:
                listed = changes[key] = (*(before or ()), value)
                longest = self._longest.get(key, ())
                if len(listed) <= len(longest) and longest[len(listed) - 1] != value:
                    return REFUSED
        return state.with_changes(changes) if changes else state

    def reads_only(self, operation: Operation) -> bool:
        return all(kind == "r" for kind, _, _ in operation.args[0])

    def touches(self, operation: Operation) -> frozenset[Any] | None:
        return frozenset(key for _, key, _ in operation.args[0])
