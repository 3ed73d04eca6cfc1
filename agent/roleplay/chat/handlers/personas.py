"""The HTTP API for a persona's memories, emotions and relationships."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.json import Decoder, encode

from agent.core.clocks.vector import merge
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.render import Renderer
from agent.documents.interface.jobs import Write
from agent.documents.interface.routes import Response, envelope, write_of
from agent.documents.interface.service import Versioned
from agent.documents.interface.subjects import Fence, token_user
from agent.documents.keys import DocumentKey, check_name, persona_subject
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.memories.recall import Recall
from agent.roleplay.chat.memories.writes import Memories, key_for_user
from agent.roleplay.chat.personas import feelings, ids, model
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.relationships import Relationships
from agent.roleplay.chat.personas.request_names import new_id, optional_user, persona_name, required_id
from agent.roleplay.chat.personas.routing import user_in
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad

_MEMORY: Final = Decoder(model.NewMemory)
_RECALL: Final = Decoder(model.RecallQuery)
_SELECTION: Final = Decoder(model.MemorySelection)
FORGET_BATCH: Final = 100
_EMOTIONS: Final = Decoder(model.EmotionChange)
_RELATIONSHIP: Final = Decoder(model.RelationshipChange)


def _checked(metadata: model.Metadata | None) -> model.Metadata | None:
    if len(encode(metadata)) > model.METADATA_BYTES_MAX:
        raise ApiError(413, "too_large", f"metadata: expected at most {model.METADATA_BYTES_MAX} bytes of JSON", NO)
    return metadata


def _memory_key(persona: str, memory_id: str, user: str | None) -> DocumentKey:
    return key_for_user(memory_model.own_key(persona, memory_id), user)


class PersonaApi:
    """Handles the routes of memories, emotions and relationships."""

    def __init__(self, requests: ChatRequests, memories: Memories, recall: Recall, relationships: Relationships) -> None:
        self._requests = requests
        self._service = requests.service
        self._consistency = requests.consistency
        self._memories = memories
        self._recall = recall
        self._relationships = relationships

    def _key(self, call: Call) -> DocumentKey:
        return self._service.key(model.COLLECTION, persona_name(call))

    def _memories_key(self, call: Call, user: str | None) -> DocumentKey:
        """Stands for all memories in consistency checks, and lies in the partition that handles the request."""
        return key_for_user(self._service.key(*memory_model.section_key(persona_name(call))), user)

    async def remember(self, call: Call) -> Response:
        new = call.read_body(_MEMORY)
        is_lore = call.plan.flag("lore")
        if is_lore and new.user is not None:
            raise bad("user", new.user, "no user with `lore`, which every user's prompt may quote")
        key = self._memories_key(call, new.user)
        required = self._requests.requirement(call, key)
        memory_id = new.id or new_id(call)
        learned_at = time.time() if new.time is None else new.time
        memory = memory_model.Memory(memory_id, new.content, new.importance, learned_at, new.user, metadata=_checked(new.metadata))
        vector = memory_model.pack(new.embedding)
        is_new = new.id is None
        persona = persona_name(call)
        fence = Fence.of(self._requests, call.plan)
        write = write_of(call, Editor.delete, new.user or "").guarded_by(partial(fence.check, [new.user or "", persona_subject(persona)]))
        if not is_new:  # it replaces what was written in between
            stored_key = _memory_key(persona, memory_id, new.user)
            write = write.guarded_by(partial(fence.start.check_document, stored_key)) if new.user or is_lore else write
            write = await self._requests.prepare_retry(call, stored_key, required, write)
        remember = partial(self._memories.remember, persona, memory, vector, write, required.deadline, is_new=is_new, is_lore=is_lore)
        served = await fence.run(partial(self._consistency.write, key, required, remember), required.deadline)
        return {"id": memory.id, **envelope(served, required)}

    async def forget(self, call: Call) -> Response:
        memory_id = required_id(call, "a memory's ID")
        key = self._memories_key(call, user_in(memory_id))
        required = self._requests.requirement(call, key)
        persona = persona_name(call)
        stored_key = _memory_key(persona, memory_id, user_in(memory_id))
        write = await self._requests.prepare_retry(call, stored_key, required, write_of(call, Editor.delete))
        forget = partial(self._memories.forget, persona, memory_id, write, required.deadline)
        return envelope(await self._consistency.write(key, required, forget), required)

    async def forget_matching(self, call: Call) -> Response:
        selection = call.read_body(_SELECTION)
        persona = persona_name(call)
        if selection.user is None and not selection.lore:
            raise ApiError(400, "bad_request", "expected `user` or `lore`; erase the persona to remove every user's memories", NO)
        key = self._memories_key(call, selection.user)
        required = self._requests.requirement(call, key)
        write = write_of(call, Editor.delete)._replace(request="", fingerprint=b"")  # several deletions may change one document
        user = token_user(call.plan)
        id_prefix = f"{user}/" if user else ""  # a token forgets in bulk only what it may forget singly
        forgotten: set[str] = set()
        forget_all = partial(self._forget_all, persona, selection, id_prefix, write, forgotten, required.deadline)
        served = await self._consistency.write(key, required, forget_all)
        return {"forgotten": len(forgotten), **envelope(served, required)}

    async def _forget_all(
        self, persona: str, selection: model.MemorySelection, id_prefix: str, write: Write, forgotten: set[str], deadline: float
    ) -> Versioned[None]:
        """Forget the selected memories whose IDs have the prefix, and add their IDs to `forgotten`."""
        versions: list[dict[str, int]] = []
        spared = 0
        while True:
            limit = FORGET_BATCH + 2 * spared  # doubling passes any number of spared memories in a few rounds
            query = model.RecallQuery(limit, user=selection.user, lore=selection.lore, where=selection.where)
            recalled, version, _ = await self._recall.recall(persona, query, deadline)
            memories = [memory for memory in recalled if memory.id.startswith(id_prefix)]
            spared = len(recalled) - len(memories)
            if not memories and spared < limit:
                return Versioned(None, merge(version, *versions))
            del memories[FORGET_BATCH:]
            deletions = (self._memories.forget_recalled(persona, memory, write, deadline) for memory in memories)
            versions.extend(written.version for written in await asyncio.gather(*deletions))
            forgotten.update(memory.id for memory in memories)

    async def recall(self, call: Call) -> Response:
        query = call.read_body(_RECALL)
        key = self._memories_key(call, query.user)
        required = self._requests.requirement(call, key)
        read = partial(self._recall.recall, persona_name(call), query, required.deadline)
        served = await self._consistency.read(key, required, read)
        return {"memories": served.value, **envelope(served, required)}

    async def _section(self, call: Call, key: DocumentKey, *path: str) -> tuple[object, Response]:
        def render(document: Document) -> object:
            return Renderer({}).value(document.field(path), path) or {}

        read = partial(self._service.inspect, key, render)
        required = self._requests.requirement(call, key)
        served = await self._consistency.read(key, required, read)
        return served.value, envelope(served, required)

    async def emotions(self, call: Call) -> Response:
        user = optional_user(call)
        key = feelings.key_of(self._key(call).id, user)
        read = partial(self._service.inspect, key, partial(feelings.read, user=user))
        required = self._requests.requirement(call, key)
        served = await self._consistency.read(key, required, read)
        return {"emotions": served.value.mood(time.time()), **envelope(served, required)}

    async def feel(self, call: Call) -> Response:
        change = call.read_body(_EMOTIONS)
        user = check_name("subject", change.user) if change.user else ""
        edit = partial(feelings.adjust, group=feelings.lasting_path(user), changes=change.changes)
        if change.half_life_s is not None:
            edit = partial(feelings.add_fading, user=user, changes=change.changes, half_life_s=change.half_life_s, now=time.time())
        if user:
            return await self._write_relationship(call, user, edit)
        return await self._requests.write(call, self._key(call), edit)

    async def relationships(self, call: Call) -> Response:
        persona_key = self._key(call)
        user = call.plan.text("user")
        if user:
            key = ids.relationship_key(persona_key.id, check_name("user", user))
            aspects, response = await self._section(call, key, ids.RELATIONSHIPS, user)
            return {"relationships": {user: aspects}, **response}
        if not call.plan.flag("all_users"):
            raise ApiError(400, "bad_request", "expected `user`, or `all_users=true` for every user's relationships", NO)
        required = self._requests.listing_requirement(call, model.COLLECTION)
        read = partial(self._relationships.of_all_users, persona_key.id, required.deadline)
        served = await self._consistency.read(DocumentKey(model.COLLECTION, ""), required, read)
        return {"relationships": served.value, **envelope(served, required)}

    async def relate(self, call: Call) -> Response:
        change = call.read_body(_RELATIONSHIP)
        user = check_name("subject", change.user)
        return await self._write_relationship(call, user, partial(feelings.adjust, group=(ids.RELATIONSHIPS, user), changes=change.changes))

    async def _write_relationship(self, call: Call, user: str, edit: Callable[[Editor], None]) -> Response:
        persona = self._key(call).id
        key = ids.relationship_key(persona, user)
        fence = Fence.of(self._requests, call.plan)
        write = Write(edit, user, guard=partial(fence.check, [user, persona_subject(persona)]))
        return await fence.run(partial(self._requests.commit, call, key, write), self._requests.deadline(call))
