"""The operations of an update request, as clients send them."""

from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from agent.core.schema import ForBrowsers
from agent.core.units import Count
from agent.documents.crdt.editor import EditError, Editor, encode_value
from agent.documents.crdt.entries import FieldPath, Kind
from agent.documents.crdt.partial import Selection
from agent.documents.crdt.render import MISSING, Resolvers, value_at

PATH_DEPTH_MAX: Final = 16
NAME_LENGTH_MAX: Final = 512
SPLICES_MAX: Final = 64
"""Each splice loads its whole field."""
Number = Annotated[int, Meta(ge=-(2**53), le=2**53)] | Annotated[float, Meta(ge=-(2**53), le=2**53)]


def parse_path(path: str | FieldPath) -> FieldPath:
    """Raises EditError."""
    names = tuple(path.split(".", PATH_DEPTH_MAX)) if isinstance(path, str) else path
    if not 0 < len(names) <= PATH_DEPTH_MAX or not all(0 < len(name) <= NAME_LENGTH_MAX for name in names):
        raise EditError("bad_request", f"path: expected 1 to {PATH_DEPTH_MAX} names of 1 to {NAME_LENGTH_MAX} characters each")
    return names


def _equals(one: object, other: object) -> bool:
    return one == other and isinstance(one, bool) == isinstance(other, bool)


class FieldCondition(Struct, frozen=True, forbid_unknown_fields=True):
    """Tests of one field's value before the update. In comparisons with a number, an absent field counts as 0."""

    path: str | tuple[str, ...]
    exists: bool | UnsetType = UNSET
    equals: Any = UNSET
    at_least: Number | UnsetType = UNSET
    at_most: Number | UnsetType = UNSET
    contains: Any = UNSET
    lacks: Any = UNSET

    def check(self, editor: Editor, resolvers: Resolvers) -> None:
        """Raises EditError."""
        path = parse_path(self.path)
        editor.document.entries_below(path)  # a log's value needs all its events
        value = value_at(editor.document, path, resolvers)
        number = 0 if value is MISSING else value if isinstance(value, int | float) and not isinstance(value, bool) else None
        members = [] if value is MISSING else value if isinstance(value, list) else None
        results = {
            "exists": self.exists == (value is not MISSING),
            "equals": _equals(value, self.equals),
            "at_least": self.at_least is not UNSET and number is not None and number >= self.at_least,
            "at_most": self.at_most is not UNSET and number is not None and number <= self.at_most,
            "contains": members is not None and any(_equals(member, self.contains) for member in members),
            "lacks": members is not None and not any(_equals(member, self.lacks) for member in members),
        }
        tests = [test for test in results if getattr(self, test) is not UNSET]
        if not tests:
            raise EditError("bad_request", f"conditions: expected one of {', '.join(results)} for {'.'.join(path)}")
        for test in tests:
            if not results[test]:
                operand = encode_value(getattr(self, test)).decode()[:100]
                raise EditError("compare_failed", f"the condition {'.'.join(path)} {test} {operand} is false")


class FieldOperation(Struct, frozen=True, tag_field="op", forbid_unknown_fields=True):
    path: str | tuple[str, ...]
    """Field names joined by dots, or a list of names if one contains a dot."""

    def names(self) -> FieldPath:
        return parse_path(self.path)


class Set(FieldOperation, frozen=True, tag="set"):
    value: Any
    multi: bool = False

    def apply(self, editor: Editor) -> None:
        editor.set(self.names(), self.value, Kind.MULTI_VALUE if self.multi else Kind.REGISTER)


class Increment(FieldOperation, frozen=True, tag="increment"):
    by: Number = 1
    min: Number | None = None
    max: Number | None = None

    def apply(self, editor: Editor) -> None:
        if self.min is not None and self.max is not None and self.min > self.max:
            raise EditError("bad_request", f"min: found {self.min}, expected at most max, {self.max}")
        editor.increment(self.names(), self.by, self.min, self.max)


class Add(FieldOperation, frozen=True, tag="add"):
    value: Any

    def apply(self, editor: Editor) -> None:
        editor.add(self.names(), self.value)


class Discard(FieldOperation, frozen=True, tag="discard"):
    value: Any

    def apply(self, editor: Editor) -> None:
        editor.discard(self.names(), self.value)


class Append(FieldOperation, frozen=True, tag="append"):
    value: Any
    id: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)] = ""
    keep: Count = 0

    def apply(self, editor: Editor) -> None:
        editor.append(self.names(), self.value, self.id)


class SpliceText(FieldOperation, frozen=True, tag="splice_text"):
    index: Count | None = None
    delete: Count = 0
    insert: str = ""

    def apply(self, editor: Editor) -> None:
        editor.splice(self.names(), self.index, self.delete, self.insert)


class SpliceList(FieldOperation, frozen=True, tag="splice_list"):
    index: Count | None = None
    delete: Count = 0
    insert: Annotated[list[Any], Meta(max_length=1000)] = []

    def apply(self, editor: Editor) -> None:
        editor.splice(self.names(), self.index, self.delete, self.insert)


class Remove(FieldOperation, frozen=True, tag="remove"):
    def apply(self, editor: Editor) -> None:
        editor.remove(self.names())


Operation = Set | Increment | Add | Discard | Append | SpliceText | SpliceList | Remove


class DocumentUpdate(Struct, frozen=True, forbid_unknown_fields=True):
    """Operations that apply atomically, in order."""

    operations: ForBrowsers[Annotated[list[Operation], Meta(min_length=1, max_length=1000)]]
    subject: ForBrowsers[str] = ""
    conditions: ForBrowsers[Annotated[list[FieldCondition], Meta(max_length=32)]] = []

    def selection(self) -> Selection:
        """The events that the operations need. Raises EditError."""
        selection = Selection()
        for operation in self.operations:
            if isinstance(operation, Append):
                selection.add(operation.names(), keys=[operation.id], oldest=bool(operation.keep))
        return selection

    def apply(self, editor: Editor, resolvers: Resolvers | None = None) -> None:
        for condition in self.conditions:
            condition.check(editor, resolvers or {})
        if sum(isinstance(operation, SpliceText | SpliceList) for operation in self.operations) > SPLICES_MAX:
            raise EditError("too_large", f"an update may have at most {SPLICES_MAX} text and list edits")
        limits = {}
        for operation in self.operations:
            operation.apply(editor)
            if isinstance(operation, Append) and operation.keep:
                limits[operation.names()] = operation.keep
        for path, keep in limits.items():
            editor.trim(path, keep)
