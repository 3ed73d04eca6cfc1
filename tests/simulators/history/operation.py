"""A client-observed operation, and the history recorder."""

import json
from collections.abc import Callable, Iterable
from math import inf
from typing import Any


class Operation:
    """A request by a client (`process`), with its start time, end time and output.

    `end` is infinite without a response: the operation may have taken effect, or may do so at any later time. Arguments and outputs must be
    hashable. Times come from one clock, and only their order matters.
    """

    __slots__ = ("args", "end", "key", "name", "output", "process", "start")

    def __init__(
        self, process: int | str, name: str, key: Any, args: tuple[Any, ...], output: Any = None, start: float = 0.0, end: float = inf
    ) -> None:
        self.process = process
        self.name = name
        self.key = key
        self.args = args
        self.output = output
        self.start = start
        self.end = end

    @property
    def known(self) -> bool:
        """Whether a response was received."""
        return self.end != inf

    def __repr__(self) -> str:
        words = " ".join(map(short, self.args))
        output = short(self.output) if self.known else "?"
        return f"{self.name}({words}) → {output}"


def short(value: Any, most: int = 60) -> str:
    """Return the repr, with the middle elided if it is long."""
    text = repr(value)
    return text if len(text) <= most else f"{text[: most // 2]}…{text[-most // 2 :]}"


class Recorder:
    """Records a history. Not thread-safe."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.operations: list[Operation] = []

    def begin(self, process: int | str, name: str, key: Any = None, *args: Any) -> Operation:
        """Call before sending the request. The outcome is unknown until `ok` or `fail`."""
        operation = Operation(process, name, key, args, start=self._clock())
        self.operations.append(operation)
        return operation

    def ok(self, operation: Operation, output: Any = None) -> None:
        """Call after receiving the response."""
        operation.output = output
        operation.end = self._clock()

    def fail(self, operation: Operation) -> None:
        """Remove an operation that definitely did not and will not take effect."""
        self.operations.remove(operation)


def dump(operations: Iterable[Operation]) -> str:
    """Serialize as JSON lines, ordered by start time."""
    lines = []
    for one in sorted(operations, key=lambda one: one.start):
        fields = {name: getattr(one, name) for name in ("process", "name", "key", "args", "output", "start")}
        lines.append(json.dumps({**fields, "end": one.end if one.known else None}) + "\n")
    return "".join(lines)
