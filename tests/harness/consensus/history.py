"""Models and history checks that only tests use. The checker itself is in `tests.simulators.history`."""

import json
from collections import Counter
from collections.abc import Iterable
from math import inf
from typing import Any

from tests.simulators.history.linearizable import check
from tests.simulators.history.models import REFUSED, Model, OneKey
from tests.simulators.history.operation import Operation


class Text(OneKey):
    """`get` → text, `put text`, `append text`: a key's text, at first empty."""

    name = "text"
    initial = ""

    def step(self, state: Any, operation: Operation) -> Any:
        name = operation.name
        if name == "get":
            return state if operation.output == state or not operation.known else REFUSED
        return operation.args[0] if name == "put" else state + operation.args[0]

    def reads_only(self, operation: Operation) -> bool:
        return operation.name == "get"


class Lock(OneKey):
    """A lock without lease expiry.

    `acquire owner` → an increasing fencing token, or False if another owner holds it. `release owner` → whether this owner held it.
    """

    name = "lock"
    initial = (None, 0)

    def step(self, state: Any, operation: Operation) -> Any:
        holder, last = state
        owner, output, known = operation.args[0], operation.output, operation.known
        if operation.name == "release":
            if not known:
                return (None, last) if holder == owner else state
            if (holder == owner) != bool(output):
                return REFUSED
            return (None, last) if output else state
        if not known:
            return (owner, last) if holder is None else state
        if output is False:
            return state if holder is not None else REFUSED
        return (owner, output) if holder is None and output > last else REFUSED

    def reads_only(self, operation: Operation) -> bool:
        return operation.known and operation.output is False


def linearizable(operations: Iterable[Operation], model: Model) -> bool | None:
    """Return False if any key is not linearizable, otherwise None if any is inconclusive, otherwise True."""
    verdicts = check(operations, model)
    return verdicts[0].linearizable if verdicts else True


def miscounted(operations: Iterable[Operation], total: int) -> str:
    """Return why `total` cannot result from these `add` operations, or an empty string.

    Acknowledged operations count exactly once, and unknown ones at most once. With positive amounts, the sums returned to clients must be
    distinct and not exceed the total. Distinct amounts make the check stronger.
    """
    added = [one for one in operations if one.name == "add"]
    acknowledged = sum(one.args[0] for one in added if one.known)
    unknown = [one.args[0] for one in added if not one.known]
    positive = all(one.args[0] > 0 for one in added)
    outputs = Counter(one.output for one in added if one.known and one.output is not None)
    if positive:
        for sum_after, times in outputs.items():
            if times > 1:
                return f"{times} increments were told the same sum {sum_after}: one was counted in the other's place"
            if sum_after > total:
                return f"an increment was told {sum_after}, and the total is {total}: it was lost"
    rest = total - acknowledged
    if _reachable(unknown, rest):
        return ""
    most = sum(amount for amount in unknown if amount > 0)
    least = sum(amount for amount in unknown if amount < 0)
    if rest < least:
        return f"{least - rest} less than the acknowledged increments make ({acknowledged}): lost"
    if rest > most:
        return f"{rest - most} more than all increments make, acknowledged ({acknowledged}) and unknown ({most}): counted twice"
    return f"no choice of the {len(unknown)} unknown increments makes the {rest} beyond the acknowledged {acknowledged}"


def _reachable(amounts: list[int], wanted: int) -> bool:
    """Whether a subset of the amounts sums to `wanted`. Uses one bit per reachable sum."""
    lowest = sum(amount for amount in amounts if amount < 0)
    sums = 1 << -lowest
    for amount in amounts:
        sums |= sums << amount if amount >= 0 else sums >> -amount
    return wanted >= lowest and bool(sums >> (wanted - lowest) & 1)


def load(text: str) -> list[Operation]:
    """Parse the output of `dump`. Raises ValueError for invalid input."""
    operations = []
    for number, line in enumerate(text.splitlines(), 1):
        fields = _hashable(json.loads(line))
        if not isinstance(fields, dict) or set(fields) != set(Operation.__slots__):
            raise ValueError(f"line {number}: expected an object with the fields {', '.join(Operation.__slots__)}")
        fields["end"] = inf if fields["end"] is None else fields["end"]
        operations.append(Operation(**fields))
    return operations


def _hashable(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(map(_hashable, value))
    return {name: _hashable(one) for name, one in value.items()} if isinstance(value, dict) else value
