"""Writes a document as plain JSON, whole or as a merge patch (RFC 7396). Objects become maps, and other values become registers."""

from typing import Any, Final

from msgspec.json import decode, encode

from agent.documents.crdt.document import Field
from agent.documents.crdt.editor import PLAIN, EditError, Editor, check_depth, encode_value
from agent.documents.crdt.entries import Entry, FieldPath, Kind
from agent.documents.crdt.operations import NAME_LENGTH_MAX, PATH_DEPTH_MAX
from agent.documents.crdt.owners import Former, former_of
from agent.documents.crdt.render import Renderer, Resolvers

FIELDS_MAX: Final = 10_000
JsonObject = dict[str, Any]
_NOTHING: Final = Former()


def check(value: JsonObject) -> None:
    """Raises EditError."""
    check_depth(value)
    if not _has_names(value):
        raise EditError("bad_request", f"body: expected field names of 1 to {NAME_LENGTH_MAX} characters")
    if _count_fields(value) > FIELDS_MAX:
        raise EditError("too_large", f"body: expected at most {FIELDS_MAX} fields, not counting those in arrays")


def _count_fields(value: JsonObject) -> int:
    count = len(value)
    for child in value.values():
        if isinstance(child, dict):
            count += _count_fields(child)
    return count


def put(editor: Editor, value: JsonObject, resolvers: Resolvers, *, is_only_writer: bool = False) -> None:
    """A replacement must repeat every value, so it takes none that it leaves unchanged for its subject.

    It writes an unchanged value again, so that the value wins over another replica's earlier write or deletion. With `is_only_writer`,
    no write can be concurrent, and the stored entry stays.
    """
    if editor.due_for_erasure:
        put_fields(editor, (), value, resolvers, claims=False)
    else:
        Replacement(editor, resolvers, keeps_unchanged=is_only_writer).run(value)
    editor.keep_if_empty()


class Replacement:
    """A put that walks the stored tree beside the value. It handles maps and plain values itself, and leaves the rest to `_put`."""

    def __init__(self, editor: Editor, resolvers: Resolvers, *, keeps_unchanged: bool) -> None:
        self._editor = editor
        self._resolvers = resolvers
        self._keeps_unchanged = keeps_unchanged
        self._last_kept: Entry | None = None

    def run(self, value: JsonObject) -> None:
        editor = self._editor
        self._replace_map(editor.document.root, (), value)
        kept = self._last_kept
        if kept is not None and not editor.adds:
            editor.replace_plain(editor.document.field(kept.path), kept, kept.value)  # every put gives the document a new entity tag

    def _replace_map(self, field: Field, path: FieldPath, value: JsonObject) -> None:
        children = field.children
        for name in [name for name in children if name not in value]:
            self._editor.remove((*path, name))
        for name, child in value.items():
            stored = children.get(name)
            if stored is None:
                _create(self._editor, (*path, name), child, _NOTHING, claims=False)
            elif not self._replace_plain(stored, child):
                self._replace_other(stored, (*path, name), child)

    def _replace_plain(self, field: Field, value: object) -> bool:
        """Returns False, and changes nothing, unless the field is one plain value, and the new one is the same or a scalar."""
        old = _plain_entry(field)
        if old is None or (isinstance(value, dict) and value):
            return False
        data = encode_value(value)
        if data == old.value and self._keeps_unchanged:
            self._last_kept = old
        elif data == old.value or not isinstance(value, list):
            self._editor.replace_plain(field, old, data)
        else:
            return False  # an array's elements may have different owners
        return True

    def _replace_other(self, field: Field, path: FieldPath, value: Any) -> None:
        if not field.has_entries and _fits_map(path, value):
            self._replace_map(field, path, value)
        else:
            _put(self._editor, path, value, self._resolvers, claims=False)


def _plain_entry(field: Field) -> Entry | None:
    """The field's entry, if it has only one, and that was written as plain JSON."""
    entry = field.register
    if entry is None or field.children or entry.key != PLAIN:
        return None
    return entry


def patch(editor: Editor, changes: JsonObject, resolvers: Resolvers) -> None:
    """A patch without values does not create a document, so renewing the time to live of an expired one cannot revive it."""
    existed = editor.document.exists
    _patch_fields(editor, (), changes, resolvers)
    if existed:
        editor.keep_if_empty()


def _patch_fields(editor: Editor, path: FieldPath, changes: JsonObject, resolvers: Resolvers) -> None:
    for name, change in changes.items():
        below = (*path, name)
        field = editor.document.field(below)
        if change is None:
            editor.remove(below)
        elif not isinstance(change, dict):
            _put(editor, below, change, resolvers, claims=True)
        elif field.children and not field.has_entries and (not change or _fits_map(below, change)):
            _patch_fields(editor, below, change, resolvers)
        else:
            merged = _merged(_current(editor, below, resolvers), change)
            _put(editor, below, merged, resolvers, claims=False)
    if path and not editor.document.field(path).children:
        editor.set_plain(path, {}, _NOTHING)


def _has_names(value: JsonObject) -> bool:
    """Whether all its keys can be field names."""
    for name in value:  # noqa: SIM110 (a generator costs twice as much)
        if not 0 < len(name) <= NAME_LENGTH_MAX:
            return False
    return True


def _fits_map(path: FieldPath, value: object) -> bool:
    return isinstance(value, dict) and bool(value) and len(path) < PATH_DEPTH_MAX and _has_names(value)


def _merged(target: object, change: object) -> object:
    if not isinstance(change, dict):
        return change
    fields = target if isinstance(target, dict) else {}
    kept = {name: value for name, value in fields.items() if name not in change}
    return kept | {name: _merged(fields.get(name), value) for name, value in change.items() if value is not None}


def _current(editor: Editor, path: FieldPath, resolvers: Resolvers) -> object:
    editor.document.entries_below(path)  # a log's value needs all its events
    return decode(encode(Renderer(resolvers).value(editor.document.field(path), path)))


def put_fields(editor: Editor, path: FieldPath, value: JsonObject, resolvers: Resolvers, *, claims: bool) -> None:
    """Remove each field of a map, and write it again."""
    for name in editor.document.field(path).children.keys() - value.keys():
        editor.remove((*path, name))
    for name, child in value.items():
        _put(editor, (*path, name), child, resolvers, claims=claims)


def _put(editor: Editor, path: FieldPath, value: Any, resolvers: Resolvers, *, claims: bool) -> None:
    """Replace one field. A counter, set, log, text or list that already has the value keeps its type."""
    field = editor.document.field(path)
    slots = field.slots
    is_typed = len(slots) == 1 and Kind.REGISTER not in slots and not field.has_conflict()
    if is_typed and encode_value(_current(editor, path, resolvers)) == encode_value(value):
        return
    if field.children and not field.has_entries and _fits_map(path, value):
        put_fields(editor, path, value, resolvers, claims=claims)
        return
    former = former_of(field)
    editor.remove(path)
    _create(editor, path, value, former, claims=claims)


def _create(editor: Editor, path: FieldPath, value: Any, former: Former, *, claims: bool) -> None:
    """Write a field that is absent, in place of `former`."""
    if not _fits_map(path, value):
        editor.set_plain(path, value, former, claims=claims)
        return
    children = former.children()
    absent = Former(owner=former.owner)
    for name, child in value.items():
        _create(editor, (*path, name), child, children.get(name, absent), claims=claims)
