"""Builds an atomic update of a document."""

from collections.abc import Sequence
from typing import Any

FieldPath = str | Sequence[str]
"""Field names joined by dots, such as ``"stats.gold"``. Use a list for names that may contain dots."""


class Update:
    """Operations that apply together, in order: ``Update().set("title", "Tavern").increment("gold", 5)``.

    The first operation on a field creates it and fixes its type. Values must be JSON-serializable.
    """

    def __init__(self) -> None:
        self.operations: list[dict[str, Any]] = []
        self.conditions: list[dict[str, Any]] = []

    def require(
        self,
        path: FieldPath,
        *,
        at_least: float | None = None,
        at_most: float | None = None,
        exists: bool | None = None,
        equals: Any = ...,
        contains: Any = ...,
        lacks: Any = ...,
    ) -> "Update":
        """Make the update raise CompareFailed, and change nothing, unless the field passes every test beforehand.

        An absent field counts as 0 for `at_least` and `at_most`, and as empty for `contains` and `lacks`.
        """
        tests = {name: value for name, value in (("at_least", at_least), ("at_most", at_most), ("exists", exists)) if value is not None}
        operands = {name: value for name, value in (("equals", equals), ("contains", contains), ("lacks", lacks)) if value is not ...}
        self.conditions.append({"path": path, **tests, **operands})
        return self

    def _with(self, op: str, path: FieldPath, **arguments: Any) -> "Update":
        self.operations.append({"op": op, "path": path, **arguments})
        return self

    def set(self, path: FieldPath, value: Any, *, multi: bool = False) -> "Update":
        """Write a register. The last writer wins; with `multi`, concurrent values are also reported as a conflict."""
        return self._with("set", path, value=value, multi=multi)

    def increment(self, path: FieldPath, by: float = 1, *, min: float | None = None, max: float | None = None) -> "Update":
        """Change a counter, optionally clipping it to bounds. To refuse the update instead, use `require`."""
        return self._with("increment", path, by=by, min=min, max=max)

    def add(self, path: FieldPath, value: Any) -> "Update":
        """Add to a set. This wins over a concurrent `discard`."""
        return self._with("add", path, value=value)

    def discard(self, path: FieldPath, value: Any) -> "Update":
        return self._with("discard", path, value=value)

    def append(self, path: FieldPath, value: Any, *, id: str = "", keep: int = 0) -> "Update":
        """Append to an event log. An `id` appears once. A nonzero `keep` drops all but that many of the latest events."""
        return self._with("append", path, value=value, id=id, keep=keep)

    def splice_text(self, path: FieldPath, index: int | None = None, *, delete: int = 0, insert: str = "") -> "Update":
        """Edit text at `index`, or at its end. Positions count code points, like Python strings."""
        return self._with("splice_text", path, index=index, delete=delete, insert=insert)

    def splice_list(self, path: FieldPath, index: int | None = None, *, delete: int = 0, insert: Sequence[Any] = ()) -> "Update":
        """Edit a list at `index`, or at its end."""
        return self._with("splice_list", path, index=index, delete=delete, insert=insert)

    def remove(self, path: FieldPath) -> "Update":
        """Remove a field and everything below it."""
        return self._with("remove", path)
