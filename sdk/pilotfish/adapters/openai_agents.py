"""A session of the OpenAI Agents SDK that is a persona's conversation."""

import asyncio
import secrets
import time
from collections.abc import Coroutine
from typing import Any, Final, Unpack, cast

from agents import TResponseInputItem
from agents.memory import SessionABC, SessionSettings
from agents.run import CallModelData, ModelInputData

from pilotfish.conversations import Message
from pilotfish.errors import Conflict, SidecarError
from pilotfish.personas import Persona, PromptOptions, _batches

PAGE: Final = 500
_PARALLEL_DELETIONS: Final = 16


def _text_of(item: dict[str, Any]) -> str:
    content = item.get("content") or ""
    return content if isinstance(content, str) else "\n".join(part["text"] for part in content if part.get("text"))


def _with_text(question: dict[str, Any], assembled: str) -> dict[str, Any]:
    """A question of several parts, with the text that the agent has assembled. That ends with its own, unless a plugin has masked it."""
    own, parts = _text_of(question), question["content"]
    if assembled.endswith(own):
        leading = assembled.removesuffix(own)
    else:
        leading, parts = assembled, [part for part in parts if not part.get("text")]
    return {**question, "content": [{"type": "input_text", "text": leading}, *parts] if leading else parts}


class PilotfishSession(SessionABC):
    """Each item is the payload of one message, so watches, search, export and erasure cover it. `persona` is of an `AsyncSidecar`."""

    def __init__(self, persona: Persona, conversation: str, *, user: str, session_settings: SessionSettings | None = None) -> None:
        if not isinstance(persona, Persona):
            raise TypeError("persona: expected one of an AsyncSidecar")
        self.session_id = conversation
        self.session_settings = session_settings
        self._persona = persona
        self._user = user
        self._lock = asyncio.Lock()
        """Hides an addition of several requests from this session's other calls until it is whole."""
        self._latest: str | None = None
        """The ID of the last message that this session has read or added, which a run's output follows."""
        self._latest_at = 0.0
        """The Unix time just before that."""
        self._told: dict[str, Any] = {}
        """The sources of the last prompt, for the reply that follows."""
        self._question = ("", "")
        """The ID of the last question that this session has added, and its text before a plugin masked it."""

    async def add_context(self, data: CallModelData[Any], **options: Unpack[PromptOptions]) -> ModelInputData:
        """A `call_model_input_filter` that gives the model the persona's whole prompt, with the agent's instructions first."""
        items = cast(list[dict[str, Any]], data.model_data.input)
        questions = [place for place, item in enumerate(items) if item.get("role") == "user"]
        if not questions:
            return data.model_data
        question, *later = items[questions[-1] :]
        text = _text_of(question)
        options["instructions"] = data.model_data.instructions or ""
        if stored := await self._stored_question(text, len(later)):
            options["reply_to"] = stored
        context = await self._persona.context(self._user, "" if stored else text, conversation=self.session_id, **options)
        self._told = context.prompt.told
        messages = list(context.messages)
        instructions = messages.pop(0)["content"] if messages[0]["role"] == "system" else None
        if not isinstance(question["content"], str):  # the agent has only its text
            messages[-1] = _with_text(question, _text_of(messages[-1]))
        return ModelInputData(input=cast(list[TResponseInputItem], messages + later), instructions=instructions)

    async def _stored_question(self, text: str, later_items: int) -> str:
        """Its ID, if the run has added it already."""
        latest = await self._persona.history(self.session_id, later_items + 1)
        asked = [message for message in latest if message.author == self._user]
        if not asked:
            return ""
        is_stored = asked[-1].content == text or self._question == (asked[-1].id, text)
        return asked[-1].id if is_stored else ""

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """The latest items, oldest first. A negative limit means all."""
        if limit is None and self.session_settings is not None:
            limit = self.session_settings.limit
        messages: list[Message] = []
        async with self._lock:
            asked_at = time.time()
            while count := PAGE if limit is None or limit < 0 else min(limit - len(messages), PAGE):
                page = await self._persona.history(self.session_id, count, before=messages[0].position if messages else "")
                messages[:0] = page
                if len(page) < count:
                    break
            if limit != 0:
                self._latest = messages[-1].id if messages else None
                self._latest_at = asked_at
        return list(map(self._item_of, messages))

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        """Append all items or none. As in `SQLiteSession`, a cancellation takes effect once that is settled."""
        if not items:
            return
        messages = [self._message_of(dict(item)) for item in items]
        batches = list(_batches(messages))
        async with self._lock:
            if questions := [message for message in messages if message["payload"].get("role") == "user"]:
                self._question = questions[-1]["id"], _text_of(questions[-1]["payload"])
            await _uncancelled(self._add(batches))

    async def pop_item(self) -> TResponseInputItem | None:
        async with self._lock:
            self._latest = None
            message = await self._persona.pop_message(self.session_id)
        return None if message is None else self._item_of(message)

    async def clear_session(self) -> None:
        async with self._lock:
            self._latest = None
            await self._persona.delete_conversation(self.session_id)

    async def _add(self, batches: list[list[dict[str, Any]]]) -> None:
        """Each batch is atomic. If one of several fails, those that may have been stored are deleted."""
        sent: list[str] = []
        latest = self._latest
        began_at = time.time()
        try:
            for batch in batches:
                sent += [message["id"] for message in batch]
                await self._append(batch, latest)
                latest = batch[-1]["id"]
                self._latest_at = began_at
        except SidecarError:
            if len(batches) > 1:
                await self._delete(sent[::-1])
            raise
        self._latest = latest

    async def _append(self, batch: list[dict[str, Any]], latest: str | None) -> None:
        """A run's output is a reply to `latest`, so that it cannot bring back a chat that was deleted or erased meanwhile."""
        if latest is None or any(message["payload"].get("role") == "user" for message in batch):
            await self._persona.import_messages(self.session_id, batch, user=self._user)
            return
        try:
            await self._reply(batch, latest)
        except Conflict as error:
            if error.code != "unknown_cause":
                raise
            remaining = await self._persona.history(self.session_id, 1)
            if not remaining:
                raise Conflict("the conversation was deleted during the run", "conversation_deleted", error.status) from None
            await self._reply(batch, remaining[-1].id)

    async def _reply(self, batch: list[dict[str, Any]], cause: str) -> None:
        first, *others = batch
        persona = self._persona.since(self._latest_at)
        await persona.import_messages(self.session_id, [{**first, "reply_to": cause}, *others], user=self._user)

    async def _delete(self, ids: list[str]) -> None:
        for start in range(0, len(ids), _PARALLEL_DELETIONS):
            group = ids[start : start + _PARALLEL_DELETIONS]
            await asyncio.gather(*(self._persona.delete_message(self.session_id, message) for message in group))

    def _message_of(self, item: dict[str, Any]) -> dict[str, Any]:
        author = self._user if item.get("role") == "user" else self._persona.name
        message = {"id": secrets.token_hex(12), "author": author, "time": time.time(), "payload": item}
        return message | {"metadata": {"told": self._told}} if self._told and item.get("role") == "assistant" else message

    def _item_of(self, message: Message) -> TResponseInputItem:
        """A message that another client wrote may have no payload."""
        plain = {"role": "assistant" if message.author == self._persona.name else "user", "content": message.content}
        return cast(TResponseInputItem, plain if message.payload is None else message.payload)


async def _uncancelled(work: Coroutine[Any, Any, None]) -> None:
    """Run the work to its end, and only then pass on a cancellation."""
    task = asyncio.create_task(work)
    cancellation = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation from task.exception()
    task.result()
