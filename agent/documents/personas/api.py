"""The HTTP API for personas."""

import asyncio
import secrets
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec.json import Decoder
from msgspec.structs import replace

from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry
from agent.core.crdt.partial import Selection
from agent.documents.cache import DocumentKey
from agent.documents.personas import model
from agent.documents.requests import Requests, Response, envelope, path_name
from agent.documents.service import check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad

if TYPE_CHECKING:
    from agent.documents.personas.similarity import SimilarityIndex

T = TypeVar("T")
_MEMORY: Final = Decoder(model.NewMemory)
_RECALL: Final = Decoder(model.RecallQuery)
_EMOTIONS: Final = Decoder(model.EmotionChange)
_RELATIONSHIP: Final = Decoder(model.RelationshipChange)
_MESSAGE: Final = Decoder(model.NewMessage)


def _new_id(call: Call) -> str:
    """A retry gets the same ID."""
    return call.plan.sender.idempotency or secrets.token_hex(12)


class PersonaApi:
    def __init__(self, requests: Requests, index: "SimilarityIndex | None") -> None:
        self._requests = requests
        self._service = requests.service
        self._config = requests.service.config.personas
        self._index = index

    def _key(self, call: Call, suffix: str = "") -> DocumentKey:
        name = check_name("persona", path_name(call))
        if "/" in name:
            raise bad("persona", name, "a name without a slash")
        return self._service.key(model.COLLECTION, name + suffix)

    def _conversation(self, call: Call, conversation: str) -> DocumentKey:
        return self._key(call, f"/conversations/{check_name('conversation', conversation)}")

    async def _read(
        self, call: Call, key: DocumentKey, view: Callable[[Document], T], selection: Selection | None = None
    ) -> tuple[T, Response]:
        required = self._requests.requirement(call, key)
        served = await self._requests.consistency.read(key, required, partial(self._service.inspect, key, view, selection))
        return served.value, envelope(served, required)

    async def remember(self, call: Call) -> Response:
        new = call.read_body(_MEMORY)
        memory_id = new.id or _new_id(call)
        edit = partial(model.remember, memory_id=memory_id, new=new, config=self._config, now=time.time())
        return {"id": memory_id, **await self._requests.write(call, self._key(call, model.MEMORIES_SUFFIX), edit, new.user or "")}

    async def forget(self, call: Call) -> Response:
        if not (memory_id := call.plan.text("id")):
            raise bad("id", memory_id, "a memory's ID")
        return await self._requests.write(call, self._key(call, model.MEMORIES_SUFFIX), partial(model.forget, memory_id=memory_id))

    async def recall(self, call: Call) -> Response:
        query, key = call.read_body(_RECALL), self._key(call, model.MEMORIES_SUFFIX)

        def view(document: Document) -> tuple[list[model.Memory], dict[str, Entry]]:
            return model.recall(document, query.user, self._config, time.time()), model.embeddings(document) if query.embedding else {}

        (memories, embeddings), response = await self._read(call, key, view)
        if query.embedding:
            if self._index is None:
                raise ApiError(400, "bad_request", "similarity recall needs documents.personas.qdrant in the agent's configuration", NO)
            by_id = {memory.id: memory for memory in memories}
            candidates = {name: entry for name, entry in embeddings.items() if name in by_id}
            nearest = await self._index.search(key[1], candidates, query.embedding, query.limit)
            memories = [replace(by_id[name], score=score) for name, score in nearest]
        return {"memories": memories[: query.limit], **response}

    async def emotions(self, call: Call) -> Response:
        emotions, response = await self._read(call, self._key(call), lambda document: model.section(document, "emotions"))
        return {"emotions": emotions, **response}

    async def feel(self, call: Call) -> Response:
        edit = partial(model.adjust, group=("emotions",), changes=call.read_body(_EMOTIONS).changes)
        return await self._requests.write(call, self._key(call), edit)

    async def relationships(self, call: Call) -> Response:
        user = call.plan.text("user")
        path = ("relationships", user) if user else ("relationships",)
        found, response = await self._read(call, self._key(call), lambda document: model.section(document, *path))
        return {"relationships": {user: found} if user else found, **response}

    async def relate(self, call: Call) -> Response:
        change = call.read_body(_RELATIONSHIP)
        edit = partial(model.adjust, group=("relationships", change.user), changes=change.changes)
        return await self._requests.write(call, self._key(call), edit, change.user)

    async def history(self, call: Call) -> Response:
        key = self._conversation(call, call.plan.text("conversation"))
        limit, before = call.plan.number("limit", 100), call.plan.text("before")
        selection = None if before else Selection().add(model.MESSAGES, newest=limit)
        messages, response = await self._read(call, key, partial(model.history, limit=limit, before=before), selection)
        return {"messages": messages, **response}

    async def add_message(self, call: Call) -> Response:
        """A reply waits up to half the timeout for its cause to arrive from another replica."""
        new = call.read_body(_MESSAGE)
        key, message_id = self._conversation(call, new.conversation), new.id or _new_id(call)
        edit = partial(model.add_message, message_id=message_id, new=new, config=self._config, now=time.time())
        selection = Selection().add(model.MESSAGES, keys=[message_id, new.reply_to], oldest=1)
        write = partial(self._requests.write, call, key, edit, new.user or new.author, selection)
        if new.reply_to is None:
            return {"id": message_id, **await write()}
        deadline = self._requests.loop.time() + call.plan.timeout_s / 2
        while True:
            with self._service.watching(key) as changed:
                try:
                    return {"id": message_id, **await write()}
                except ApiError as error:
                    if error.code != "unknown_cause":
                        raise
                    try:
                        await asyncio.wait_for(changed.wait(), deadline - self._requests.loop.time())
                    except TimeoutError:
                        raise error from None
