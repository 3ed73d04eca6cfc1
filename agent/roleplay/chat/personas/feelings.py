"""A persona's moods, and its relationship with one user.

The shared mood is in the persona's document, and the mood towards a user in the document of their relationship. A lasting emotion is a
bounded counter. A fading one is a register for each replica and half-life, which holds a value and its time. So concurrent changes add up.
"""

import time
from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from cachetools import FIFOCache
from msgspec import MsgspecError, Struct
from msgspec.json import Decoder, decode, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.crdt.render import Renderer
from agent.documents.interface.owners import Fetched, Forwarder, Operation, RemoteCache, settled_commit
from agent.documents.interface.service import Changed, DocumentService, State
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION

FADED: Final = 0.005
"""A smaller rest of a fading emotion counts as nothing."""
CACHED_MAX: Final = 20_000
SHARED_BYTES_MAX: Final = 2 * 1024 * 1024
EMOTION_BYTES: Final = 200
type Values = dict[str, float]


class _Fading(Struct, frozen=True, array_like=True):
    value: float
    time: float
    half_life_s: float

    def at(self, now: float) -> float:
        return float(self.value * 0.5 ** (max(now - self.time, 0.0) / self.half_life_s))


_decode_fading = Decoder(_Fading).decode


class Feelings(NamedTuple):
    """Those in one document."""

    lasting: Values
    fading: dict[tuple[str, str], _Fading]
    """By emotion and register."""
    relationship: Values

    def mood(self, now: float) -> Values:
        rests = ({name: rest} for (name, _), one in self.fading.items() if abs(rest := one.at(now)) >= FADED)
        return added(self.lasting, *rests)


class _Shared(NamedTuple):
    feelings: Feelings
    commit: int


_NOTHING: Final = Feelings({}, {}, {})
_FETCH: Final = Operation("personas.mood", str, _Shared)


def added(*moods: Mapping[str, float]) -> Values:
    total: Counter[str] = Counter()
    for mood in moods:
        total.update(mood)
    return {name: _bounded(value) for name, value in total.items()}


def _bounded(value: float) -> float:
    return max(-1.0, min(value, 1.0))


def key_of(persona: str, user: str) -> DocumentKey:
    """An empty `user` stands for the shared mood, here and below."""
    return ids.relationship_key(persona, user) if user else DocumentKey(COLLECTION, persona)


def lasting_path(user: str) -> tuple[str, ...]:
    return ("moods", user) if user else ("emotions",)


def _fading_path(user: str) -> tuple[str, ...]:
    return ("fading_moods", user) if user else ("fading_emotions",)


def _numbers(document: Document, path: tuple[str, ...]) -> Values:
    """The document API may have written other values there."""
    field = document.field(path)
    if not field.children:
        return {}
    values = decode(encode(Renderer({}).value(field, path) or {}))
    return {name: value for name, value in values.items() if isinstance(value, int | float)} if isinstance(values, dict) else {}


def _registers(document: Document, path: tuple[str, ...]) -> dict[tuple[str, str], _Fading]:
    found = {}
    for name, emotion in document.field(path).children.items():
        for register, field in emotion.children.items():
            for entry in sorted(field.entries(Kind.REGISTER), key=Entry.order):
                try:
                    fading = _decode_fading(entry.value)
                except MsgspecError:  # written through the document API in another shape
                    continue
                if fading.half_life_s > 0:
                    found[name, register] = fading
    return found


def read(document: Document, user: str) -> Feelings:
    relationship = _numbers(document, (ids.RELATIONSHIPS, user)) if user else {}
    found = Feelings(_numbers(document, lasting_path(user)), _registers(document, _fading_path(user)), relationship)
    return found if any(found) else _NOTHING


def adjust(editor: Editor, group: tuple[str, ...], changes: Values) -> None:
    for name, delta in changes.items():
        editor.increment((*group, name), delta, -1.0, 1.0)


def add_fading(editor: Editor, user: str, changes: Values, half_life_s: float, now: float) -> None:
    """Add as much of each change as keeps the emotion between -1 and 1."""
    path = _fading_path(user)
    before = read(editor.document, user)
    for (name, register), one in before.fading.items():
        if abs(one.at(now)) < FADED:
            editor.remove((*path, name, register))
    own = f"{editor.origin}/{half_life_s!r}"
    mood = before.mood(now)
    for name, delta in changes.items():
        current = mood.get(name, 0.0)
        rest = before.fading[name, own].at(now) if (name, own) in before.fading else 0.0
        editor.set((*path, name, own), _Fading(rest + _bounded(current + delta) - current, now, half_life_s))


class FeelingsCache:
    """Spares a turn the reads of two documents that rarely change."""

    def __init__(self, service: DocumentService, forwarder: Forwarder) -> None:
        self._service = service
        self._forwarder = forwarder
        self._remote: RemoteCache[Feelings] = RemoteCache(service, SHARED_BYTES_MAX)
        self._known: FIFOCache[DocumentKey, list[Feelings]] = FIFOCache(CACHED_MAX)
        """A list is empty during its read. A write in between has removed it from here."""
        service.change_listeners.append(self._on_commit)
        forwarder.handle(_FETCH, self._read_shared)

    async def of_other_owner(self, persona: str, deadline: float) -> Feelings:
        """The shared mood. Call `read_positions` first."""
        key = key_of(persona, "")

        async def fetch() -> Fetched[Feelings]:
            felt, commit = await self._forwarder.call(key.partition, _FETCH, persona, deadline)
            return Fetched(felt, commit, EMOTION_BYTES * (len(felt.lasting) + len(felt.fading)))

        return self._remote.get(key) or await self._remote.fill(key, fetch)

    async def _read_shared(self, persona: str, peer: str) -> _Shared:
        commit = await settled_commit(self._service, key_of(persona, ""))
        return _Shared(await self.get(persona, ""), commit)

    async def get(self, persona: str, user: str) -> Feelings:
        """Raises NotOwnerError for another owner's."""
        service = self._service
        key = key_of(persona, user)
        sees_changes = service.state.is_open and service.serves(key.partition) and time.monotonic() < service.state.lease_until
        slot = self._known.setdefault(key, []) if sees_changes else []
        if not slot:
            found = await service.inspect_each([key], lambda replica, _: read(replica.document(key), user), if_damaged=lambda _: _NOTHING)
            slot[:] = found.value
        return slot[0]

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self._known.clear()
        for key in changed or ():
            self._known.pop(key, None)
