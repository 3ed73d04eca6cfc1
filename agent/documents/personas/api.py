"""The HTTP API for a persona's memories, emotions and relationships."""

import secrets
import time
from functools import partial
from typing import Final

from msgspec.json import Decoder

from agent.core.crdt.editor import Editor
from agent.core.crdt.render import Renderer
from agent.documents.cache import DocumentKey
from agent.documents.personas import memory_model, model
from agent.documents.personas.memories import Memories
from agent.documents.requests import Requests, Response, envelope, path_name, write_of
from agent.documents.service import check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad

_MEMORY: Final = Decoder(model.NewMemory)
_RECALL: Final = Decoder(model.RecallQuery)
_EMOTIONS: Final = Decoder(model.EmotionChange)
_RELATIONSHIP: Final = Decoder(model.RelationshipChange)


def new_id(call: Call) -> str:
    """A retry gets the same ID."""
    return call.plan.sender.idempotency or secrets.token_hex(12)


def required_id(call: Call, expected: str) -> str:
    if not (found := call.plan.text("id")):
        raise bad("id", found, expected)
    return found


def persona_name(call: Call) -> str:
    name = check_name("persona", path_name(call))
    if "/" in name:
        raise bad("persona", name, "a name without a slash")
    return name


def _adjust(editor: Editor, group: tuple[str, ...], changes: dict[str, float]) -> None:
    for name, delta in changes.items():
        editor.increment((*group, name), delta, -1.0, 1.0)


class PersonaApi:
    def __init__(self, requests: Requests, memories: Memories) -> None:
        self._requests = requests
        self._service = requests.service
        self._consistency = requests.consistency
        self._memories = memories

    def _key(self, call: Call, suffix: str = "") -> DocumentKey:
        return self._service.key(model.COLLECTION, persona_name(call) + suffix)

    async def remember(self, call: Call) -> Response:
        new, key = call.read_body(_MEMORY), self._key(call, model.MEMORIES_SUFFIX)
        memory = memory_model.Memory(new.id or new_id(call), new.content, new.importance, time.time(), new.user)
        write = write_of(call, partial(memory_model.write, memory=memory, vector=memory_model.pack(new.embedding)), new.user or "")
        required = self._requests.requirement(call, key)
        served = await self._consistency.write(key, required, partial(self._memories.remember, persona_name(call), memory, write))
        return {"id": memory.id, **envelope(served, required)}

    async def forget(self, call: Call) -> Response:
        memory_id, key = required_id(call, "a memory's ID"), self._key(call, model.MEMORIES_SUFFIX)
        forget = partial(self._memories.forget, persona_name(call), memory_id, write_of(call, Editor.delete))
        required = self._requests.requirement(call, key)
        return envelope(await self._consistency.write(key, required, forget), required)

    async def recall(self, call: Call) -> Response:
        query, key = call.read_body(_RECALL), self._key(call, model.MEMORIES_SUFFIX)
        required = self._requests.requirement(call, key)
        served = await self._consistency.read(key, required, partial(self._memories.recall, persona_name(call), query))
        return {"memories": served.value, **envelope(served, required)}

    async def _section(self, call: Call, *path: str) -> tuple[object, Response]:
        key = self._key(call)
        read = partial(self._service.inspect, key, lambda document: Renderer({}).value(document.field(path), path) or {})
        required = self._requests.requirement(call, key)
        served = await self._consistency.read(key, required, read)
        return served.value, envelope(served, required)

    async def emotions(self, call: Call) -> Response:
        emotions, response = await self._section(call, "emotions")
        return {"emotions": emotions, **response}

    async def feel(self, call: Call) -> Response:
        edit = partial(_adjust, group=("emotions",), changes=call.read_body(_EMOTIONS).changes)
        return await self._requests.write(call, self._key(call), edit)

    async def relationships(self, call: Call) -> Response:
        user = call.plan.text("user")
        found, response = await self._section(call, "relationships", *([user] if user else []))
        return {"relationships": {user: found} if user else found, **response}

    async def relate(self, call: Call) -> Response:
        change = call.read_body(_RELATIONSHIP)
        edit = partial(_adjust, group=("relationships", change.user), changes=change.changes)
        return await self._requests.write(call, self._key(call), edit, change.user)
