"""Writes a document as plain JSON, whole or as a merge patch (RFC 7396). Objects become maps, and other values become registers."""

from typing import Any, Final

from msgspec.json import decode, encode

from agent.documents.crdt.editor import EditError, Editor, encode_value
from agent.documents.crdt.entries import FieldPath, Kind
from agent.documents.crdt.operations import NAME_LENGTH_MAX, PATH_DEPTH_MAX
from agent.documents.crdt.owners import Former, former_of
from agent.documents.crdt.render import Renderer, Resolvers

FIELDS_MAX: Final = 10_000
JsonObject = dict[str, Any]


def check(value: JsonObject) -> None:
    """Raises EditError."""
    encode_value(value)
    if not all(map(_is_name, value)):
        raise EditError("bad_request", f"body: expected field names of 1 to {NAME_LENGTH_MAX} characters")
    level, fields = [value], 0
    while level:
        if (fields := fields + sum(map(len, level))) > FIELDS_MAX:
            raise EditError("too_large", f"body: expected at most {FIELDS_MAX} fields, not counting those in arrays")
        level = [child for item in level for child in item.values() if isinstance(child, dict)]


def put(editor: Editor, value: JsonObject, resolvers: Resolvers) -> None:
    """A replacement must repeat every value, so it takes none that it leaves unchanged for its subject."""
    _put_fields(editor, (), value, resolvers, claims=False)
    editor.keep_if_empty()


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
        elif field.children and not field.slots and (not change or _fits_map(below, change)):
            _patch_fields(editor, below, change, resolvers)
        else:
            merged = _merged(_current(editor, below, resolvers), change)
            _put(editor, below, merged, resolvers, claims=False)
    if path and not editor.document.field(path).children:
        editor.set_plain(path, {}, Former())


def _is_name(name: str) -> bool:
    return 0 < len(name) <= NAME_LENGTH_MAX


def _fits_map(path: FieldPath, value: object) -> bool:
    return isinstance(value, dict) and bool(value) and len(path) < PATH_DEPTH_MAX and all(map(_is_name, value))


def _merged(target: object, change: object) -> object:
    if not isinstance(change, dict):
        return change
    fields = target if isinstance(target, dict) else {}
    kept = {name: value for name, value in fields.items() if name not in change}
    return kept | {name: _merged(fields.get(name), value) for name, value in change.items() if value is not None}


def _current(editor: Editor, path: FieldPath, resolvers: Resolvers) -> object:
    editor.document.entries_below(path)  # a log's value needs all its events
    return decode(encode(Renderer(resolvers).value(editor.document.field(path), path)))


def _put_fields(editor: Editor, path: FieldPath, value: JsonObject, resolvers: Resolvers, *, claims: bool) -> None:
    for name in editor.document.field(path).children.keys() - value.keys():
        editor.remove((*path, name))
    for name, child in value.items():
        _put(editor, (*path, name), child, resolvers, claims=claims)


def _put(editor: Editor, path: FieldPath, value: Any, resolvers: Resolvers, *, claims: bool) -> None:
    """Replace one field. A counter, set, log, text or list that already has the value keeps its type."""
    field = editor.document.field(path)
    is_typed = len(field.slots) == 1 and Kind.REGISTER not in field.slots and not field.has_conflict()
    if is_typed and encode_value(_current(editor, path, resolvers)) == encode_value(value):
        return
    if field.children and not field.slots and _fits_map(path, value):
        _put_fields(editor, path, value, resolvers, claims=claims)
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
    for name, child in value.items():
        _create(editor, (*path, name), child, children.get(name, Former(owner=former.owner)), claims=claims)
