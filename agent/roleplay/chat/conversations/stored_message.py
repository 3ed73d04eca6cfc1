"""A message as a conversation's log stores it. The field names are the storage format and the API's.

`content`, `metadata`, `payload` and `status` are those of the selected alternative.
"""

from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from agent.documents.crdt.entries import Entry
from agent.roleplay.chat.personas.model import Metadata, Part, Payload

STREAMING: Final = "streaming"
STOPPED: Final = "stopped"
INTERRUPTED: Final = "interrupted"
CHECKPOINT_S: Final = 3.0
"""How often the text of a streaming reply is stored."""
SILENCE_S: Final = 10.0
"""A reply is interrupted when its writer has sent nothing for this long."""
LEASE_S: Final = CHECKPOINT_S + SILENCE_S


class Alternative(Struct, frozen=True):
    id: str
    content: Any = None
    metadata: Metadata = {}
    time: float = 0.0
    payload: Payload | UnsetType = UNSET
    status: str | UnsetType = UNSET
    """Absent when it is complete."""
    streaming_until: float | UnsetType = UNSET
    continuation: str | UnsetType = UNSET
    """Leads to the messages that followed it when it was last selected. See `branches.py`."""
    parts: list[Part] | UnsetType = UNSET
    run: int | UnsetType = UNSET
    """How often it has been continued. It keeps an earlier writer out."""
    replaces: str | UnsetType = UNSET
    """While a regeneration streams, the version that was selected before it."""

    @property
    def run_number(self) -> int:
        return self.run or 0

    @property
    def is_unfinished(self) -> bool:
        """Whether the version is a reply that has not been completed.

        Its writer may still be at work: a stop takes time to arrive, and a lease also runs out during a partition.
        """
        return self.status is not UNSET

    def lease_left(self, now: float) -> float:
        return 0.0 if self.streaming_until is UNSET else self.streaming_until - now

    def has_expired(self, now: float) -> bool:
        return self.status == STREAMING and self.lease_left(now) <= 0


class StoredMessage(Struct, frozen=True):
    id: str = ""
    author: str = ""
    content: Any = None
    reply_to: str | None = None
    time: float = 0.0
    metadata: Metadata | UnsetType = UNSET
    edited_at: float | UnsetType = UNSET
    alternatives: list[Alternative] | UnsetType = UNSET
    """Every version of a regenerated message, oldest first."""
    selected: str | UnsetType = UNSET
    payload: Payload | UnsetType = UNSET
    status: str | UnsetType = UNSET
    streaming_until: float | UnsetType = UNSET
    author_name: str | UnsetType = UNSET
    branch: str | UnsetType = UNSET
    discarded: list[float] | UnsetType = UNSET
    """The times of the unfinished alternatives that were deleted, so that a concurrent checkpoint does not restore them."""
    parts: list[Part] | UnsetType = UNSET
    run: int | UnsetType = UNSET
    branching: bool | UnsetType = UNSET
    """The later messages belong to the selected version, although no other has a branch yet."""
    withdrawn: str | UnsetType = UNSET
    """The ID of a regeneration that failed at once and was removed, until a version is selected. See `conversation_model._reinstated`."""

    @property
    def is_streaming(self) -> bool:
        return any(one.status == STREAMING for one in self.versions())

    @property
    def selected_id(self) -> str:
        return self.id if self.selected is UNSET else self.selected

    def shown(self) -> Alternative:
        """The selected version, with the message's own time."""
        metadata = {} if self.metadata is UNSET else self.metadata
        shown = Alternative(self.selected_id, self.content, metadata, self.time, self.payload, self.status, self.streaming_until)
        return replace(shown, parts=self.parts, run=self.run)

    def versions(self) -> list[Alternative]:
        """The alternatives. A message that was never regenerated is its own only one."""
        return [self.shown()] if self.alternatives is UNSET or not self.alternatives else self.alternatives

    def version(self, alternative_id: str) -> Alternative | None:
        return next((one for one in self.versions() if one.id == alternative_id), None)

    def selecting(self, chosen: Alternative) -> StoredMessage:
        return replace(self._showing(chosen), selected=chosen.id)

    def _showing(self, one: Alternative) -> StoredMessage:
        return replace(
            self,
            content=one.content,
            metadata=one.metadata,
            payload=one.payload,
            status=one.status,
            streaming_until=one.streaming_until,
            parts=one.parts,
            run=one.run,
        )

    def with_version(self, changed: Alternative) -> StoredMessage:
        """Replace the version with the same ID."""
        message = self._showing(changed) if changed.id == self.selected_id else self
        if self.alternatives is UNSET:
            return message
        return replace(message, alternatives=[changed if one.id == changed.id else one for one in self.alternatives])

    def as_of(self, now: float) -> StoredMessage:
        """A reply whose lease has run out counts as interrupted. Nobody may be left to store that."""
        message = self
        for one in self.versions():
            if one.has_expired(now):
                message = message.with_version(replace(one, status=INTERRUPTED, streaming_until=UNSET))
        return message

    def with_selected_updated(self) -> StoredMessage:
        """Copy what is shown to the selected alternative."""
        if self.alternatives is UNSET:
            return self
        shown = self.shown()
        updated = list(self.alternatives)
        for index, one in enumerate(self.alternatives):
            if one.id == shown.id:
                updated[index] = replace(shown, time=one.time, continuation=one.continuation, replaces=one.replaces)
        return replace(self, alternatives=updated)


_decode = msgspec.json.Decoder(StoredMessage).decode


def _read(entry: Entry) -> StoredMessage:
    try:
        return _decode(entry.value)
    except msgspec.ValidationError:  # written through the document API in another shape
        return StoredMessage(entry.key)


def _precedence(message: StoredMessage) -> tuple[bool, float, bool]:
    """Sorts the latest edit first. A checkpoint comes last, or it could undo a stop in another region.

    A reply's end comes before a concurrent stop, since only the end has the payload.
    """
    return message.is_streaming, 0.0 if message.edited_at is UNSET else -message.edited_at, message.status == STOPPED


def merge_versions(entries: list[Entry]) -> StoredMessage:
    """The message that one or more entries hold. After concurrent edits, the latest counts, with the alternatives of all."""
    if len(entries) == 1 and (only := _read(entries[0])).alternatives is UNSET:
        return only
    versions = [_read(entry) for entry in sorted(entries, key=Entry.order)]
    versions.sort(key=_precedence)
    latest = versions[0]
    discarded = {time for version in versions for time in version.discarded or ()}
    by_id: dict[str, Alternative] = {}
    for version in reversed(versions):
        if version.alternatives is not UNSET:
            by_id.update((one.id, one) for one in version.alternatives)
    if not by_id:
        return latest
    alternatives = sorted(by_id.values(), key=lambda one: (one.time, one.id))
    selected = alternatives[0].id if latest.selected is UNSET else latest.selected
    merged = replace(latest, alternatives=alternatives, selected=selected).with_selected_updated()
    return _without(merged, discarded) if discarded else merged


def _without(message: StoredMessage, discarded: set[float]) -> StoredMessage:
    """Remove the alternatives with these times, unless none would remain."""
    kept = [one for one in message.versions() if one.time not in discarded] or message.versions()
    message = replace(message, alternatives=kept, discarded=sorted(discarded))
    return message if message.version(message.selected_id) else message.selecting(kept[-1])
