"""Branches of a conversation. All of them share its log, so starting or selecting one moves no message.

Each message names the branch that was selected when it was written. A marker in the document holds the selected *path*: the places in the
log at which the history passes to another branch. When an alternative is deselected, it keeps the rest of the path as its `continuation`.
A conversation that has never branched has neither marker nor names. An answer to a deselected version has a name, but sets no marker.

A branch's name starts with the stamp of its creation, so readers skip the log between its fork and its first message. A stored name may
lack the stamp.
"""

import re
import secrets
from bisect import bisect_left
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Entry, FieldPath, Kind
from agent.documents.stored_names import MarkerPath
from agent.roleplay.chat.conversations.stored_message import Alternative, StoredMessage

MARKER: Final[FieldPath] = MarkerPath.CHAT_BRANCH
TRUNK: Final = ""
_CREATED: Final = re.compile(r"([0-7][0-9a-f]{15})-")


class Fork(NamedTuple):
    after: int
    """The stamp of the message that has alternatives."""
    branch: str


Path = list[Fork]


class _Named(Struct):
    branch: str = TRUNK


_decode_named = msgspec.json.Decoder(_Named).decode


def _encode(path: Path) -> str:
    return " ".join(f"{fork.after:x}:{fork.branch}" for fork in path)


def _decode(text: str) -> Path:
    try:
        pairs = (fork.split(":") for fork in text.split())
        return [Fork(int(after, 16), branch) for after, branch in pairs]
    except ValueError:  # written through the document API in another shape
        return []


def selected_path(document: Document) -> Path:
    """The forks that the history follows. After concurrent selections, the latest counts."""
    markers = document.markers(MARKER)
    return _decode(max(markers, key=Entry.order).value.decode()) if markers else []


def branch_of(event: Entry) -> str:
    if b'"branch":' not in event.value:
        return TRUNK
    try:
        return _decode_named(event.value).branch
    except msgspec.ValidationError:  # written through the document API in another shape
        return TRUNK


def created_at(branch: str) -> int:
    """No message of the branch has an earlier stamp."""
    match = _CREATED.match(branch)
    return int(match[1], 16) if match else 0


def fork_before(path: Path, stamp: int) -> Fork:
    """The start of the branch that the history shows at this place in the log."""
    earlier_forks = bisect_left(path, stamp, key=lambda fork: fork.after)
    return path[earlier_forks - 1] if earlier_forks else Fork(0, TRUNK)


def branch_at(path: Path, stamp: int) -> str:
    return fork_before(path, stamp).branch


def _starting_at(message: Entry, rest: Path) -> Path:
    """The rest of a path, with a fork at the message even if the history stays on its branch."""
    if rest and rest[0].after == message.stamp:
        return rest
    return [Fork(message.stamp, branch_of(message)), *rest]


def continuation_of(message: Entry, version: Alternative) -> Path:
    """The path that follows a version that is not selected. Empty if no message has ever followed it."""
    return [] if version.continuation is UNSET else _starting_at(message, _decode(version.continuation))


def with_own_branch(message: Entry, version: Alternative) -> Alternative:
    """Give a version that is not selected a branch, unless it has one."""
    if version.continuation is not UNSET:
        return version
    return replace(version, continuation=_encode([Fork(message.stamp, secrets.token_hex(6))]))


def has_branches(message: StoredMessage) -> bool:
    return any(one.continuation is not UNSET for one in message.versions())


def is_on(path: Path, entries: list[Entry]) -> bool:
    """Whether the history includes the message that these entries hold."""
    first = min(entries, key=Entry.order)
    return branch_of(first) == branch_at(path, first.stamp)


def hides_any(document: Document, entries: list[Entry]) -> bool:
    """Whether one of these events is on a branch that is not selected. A late answer can be, even if no path has been selected."""
    path = selected_path(document)
    return not all(is_on(path, [entry]) for entry in entries if entry.kind == Kind.LOG)


def branch_for_new(path: Path, cause: list[Entry]) -> str:
    """A reply stays with its cause, even if another branch has been selected since."""
    if cause and not is_on(path, cause):
        return branch_of(min(cause, key=Entry.order))
    return path[-1].branch if path else TRUNK


def follow_selection(
    editor: Editor, stored: list[Entry], old: StoredMessage, changed: StoredMessage, *, starts: bool, awaits_answer: bool = False
) -> StoredMessage:
    """Make the history follow a newly selected alternative, if the message has branches or this `starts` one.

    The last message needs no fork, unless another region may have stored the next one already: it `awaits_answer`, or that region is out
    of reach. Forking at every regenerated reply would lengthen the path that each read decodes.
    """
    if changed.selected_id == old.selected_id or not (has_branches(old) or starts):
        return changed
    first = min(stored, key=Entry.order)
    may_be_followed = awaits_answer or editor.is_cut_off
    if not has_branches(old) and not may_be_followed and editor.document.latest_events(first.path, 1)[0].key == first.key:
        return replace(changed, branching=True)
    path = selected_path(editor.document)
    if not is_on(path, stored):
        raise EditError("conflict", f"message {first.key} is on another branch; select that one first")
    before = [fork for fork in path if fork.after < first.stamp]
    target = changed.version(changed.selected_id)
    assert target is not None
    if target.continuation is UNSET:
        rest = [Fork(first.stamp, f"{editor.stamp:016x}-{secrets.token_hex(3)}")]
    else:
        rest = continuation_of(first, target)
    editor.drop(editor.document.markers(MARKER))
    editor.mark(MARKER, _encode(before + rest).encode())
    changed = changed.with_version(replace(target, continuation=_encode(rest)))  # a concurrent selection may deselect it
    left = changed.version(old.selected_id)
    if left is None:
        return changed
    continuation = _encode(path[len(before) :])
    return changed.with_version(replace(left, continuation=continuation))
