"""Computes a document's JSON value and its unresolved conflicts."""

from base64 import b64encode
from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final

from msgspec import Raw, Struct
from msgspec.json import decode, encode

from agent.documents.crdt import counters, owners, sequences
from agent.documents.crdt.document import Document, Field
from agent.documents.crdt.editor import events
from agent.documents.crdt.entries import Entry, FieldPath, Kind

Resolver = Callable[[list[Any]], Any]
"""A pure function from a register's concurrent values, oldest first, to the value that readers see."""
Resolvers = Mapping[str, Resolver]
"""By field pattern."""


class Conflict(Struct):
    path: FieldPath
    values: list[object]
    reason: str


MISSING: Final = object()


def value_at(document: Document, path: FieldPath, resolvers: Resolvers) -> object:
    """The decoded value of a field, which may lie inside a register's object, or MISSING."""
    field, depth = document.root, 0
    while depth < len(path) and field.children and not field.has_entries:
        if path[depth] not in field.children:
            return MISSING
        field, depth = field.children[path[depth]], depth + 1
    if not depth:
        return MISSING
    if field.register is not None and not field.children:
        value = decode(field.register.value)
    else:
        value = decode(encode(Renderer(resolvers).value(field, path[:depth])))
    for name in path[depth:]:
        value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value


def find_resolver(resolvers: Resolvers, path: FieldPath) -> Resolver | None:
    return next((resolver for pattern, resolver in resolvers.items() if fnmatchcase(".".join(path), pattern)), None)


def count_conflicts(document: Document, resolvers: Resolvers) -> int:
    renderer = Renderer(resolvers)
    for path in document.conflicts:
        renderer.value(document.field(path), path)
    return len({conflict.path for conflict in renderer.conflicts})


class Renderer:
    """Renders fields, and collects the conflicts in them. Stored JSON passes through as `Raw`."""

    def __init__(self, resolvers: Resolvers) -> None:
        self._resolvers = resolvers
        self.conflicts: list[Conflict] = []

    def value(self, field: Field, path: FieldPath = ()) -> object:
        values = [self._leaf(field, kind, path) for kind in sorted(field.slots)] if field.has_entries else []
        if field.children:
            values.append(self._map(field.children, path))
        if len(values) < 2:
            return values[0] if values else None
        self.conflicts.append(Conflict(path, values, "concurrent writes of different types"))
        latest = max(field.walk(), key=Entry.order)
        return values[sorted(field.slots).index(latest.kind) if latest.path == path else -1]

    def _map(self, children: dict[str, Field], path: FieldPath) -> dict[str, object]:
        values: dict[str, object] = {}
        for name in sorted(children):
            child = children[name]
            if child.register is not None and not child.children:
                values[name] = Raw(child.register.value)
            else:
                values[name] = self.value(child, (*path, name))
        return values

    def _leaf(self, field: Field, kind: Kind, path: FieldPath) -> object:
        entries = field.entries(kind)
        match kind:
            case Kind.REGISTER | Kind.MULTI_VALUE:
                return Raw(entries[0].value) if len(entries) == 1 else self._resolve(entries, kind, path)
            case Kind.COUNTER:
                return counters.value(entries)
            case Kind.SET:
                return [Raw(member) for member in sorted(field.slots[kind])]
            case Kind.LOG:
                return [Raw(event.value) for event in events(field)]
            case Kind.TEXT:
                return sequences.text(entries)
            case Kind.LIST:
                return [Raw(item) for item in sequences.items(entries)]
            case _:
                return [b64encode(entry.value).decode() for entry in sorted(entries, key=Entry.order)]

    def _resolve(self, entries: list[Entry], kind: Kind, path: FieldPath) -> object:
        written = [entry for entry in entries if not owners.is_part(entry)] or entries  # an export holds only the subject's part
        if len(written) == 1:
            return Raw(written[0].value)
        values = [entry.value for entry in sorted(written, key=Entry.order)]
        reason = "concurrent writes" if kind == Kind.MULTI_VALUE and len(set(values)) > 1 else ""
        if resolver := find_resolver(self._resolvers, path):
            try:
                return Raw(encode(resolver([decode(value) for value in values])))
            except Exception as error:  # a faulty plugin must not make the document unreadable
                reason = f"the resolver failed: {type(error).__name__}: {error}"
        if reason:
            self.conflicts.append(Conflict(path, [Raw(value) for value in dict.fromkeys(values)], reason))
        return Raw(values[-1])
