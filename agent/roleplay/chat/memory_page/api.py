"""Serves `/v1/memory/NAME/…` from the store's ordinary routes."""

import asyncio
from collections.abc import AsyncIterator
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct
from msgspec.structs import replace

from agent.documents.keys import check_name
from agent.roleplay.chat.characters.model import persona_of
from agent.roleplay.chat.conversations import forgetting
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.memory_page import model
from agent.roleplay.chat.memory_page.repetitions import RepetitionFinder
from agent.roleplay.chat.personas import stories
from agent.roleplay.chat.personas.context_model import Context, ContextQuery, Fact
from agent.roleplay.chat.personas.model import ConversationEdit, MemorySelection, NewMemory, RecallQuery
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.transcripts.messages import KeptMessage
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS
from agent.roleplay.chat.turns import api_keys
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.roleplay.chat.turns.recognition import DEPTH_MAX
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.user_request import TOKEN_PARAMETER, forbidden

if TYPE_CHECKING:
    from agent.roleplay.chat.pipeline.steps import Pipeline

KEY_ISSUED_AT: Final = "api_key_issued_at"
LISTED_MAX: Final = 1000
"""Of chats, and of facts."""
PAGE_CHATS: Final = 200
PAGE_MESSAGES: Final = 100
SEARCHED_PAGES_MAX: Final = 50
"""Of messages, in one request for repetitions."""


class _Chat(Struct):
    id: str
    metadata: Any
    message_count: int
    last_message: dict[str, Any] | None = None

    @property
    def title(self) -> str:
        title = self.metadata.get("title") if isinstance(self.metadata, dict) else None
        return title if isinstance(title, str) else ""


class _ChatPage(Struct):
    conversations: list[_Chat]
    cursor: str
    more: bool


class _Memory(Struct):
    id: str
    content: str
    metadata: dict[str, Any] | None = None


class _Memories(Struct):
    memories: list[_Memory]


class _Found(Struct):
    message: StoredMessage | None


def _listed(chat: _Chat) -> model.ListedChat:
    time = (chat.last_message or {}).get("time")
    title = chat.title or chat.id.rpartition("/")[2]
    if not isinstance(time, float | int):
        time = 0.0
    return model.ListedChat(chat.id, stories.story_of(chat.id), title, chat.message_count, time)


def _stored_texts(message: StoredMessage) -> list[str]:
    texts = []
    for version in message.versions():
        texts.append(version.content if isinstance(version.content, str) else "")
        texts.append(forgetting.hidden_text(version.payload or {}))
    return list(dict.fromkeys(filter(None, texts)))


def _part_texts(message: StoredMessage) -> list[str]:
    """A model's reasoning often restates what the user has said, even where its reply does not."""
    texts = (part.get("text") for version in message.versions() for part in version.parts or ())
    return list(dict.fromkeys(text for text in texts if isinstance(text, str) and text))


def _listed_message(message: StoredMessage) -> model.ListedMessage:
    return model.ListedMessage(message.id, message.author, message.time, _stored_texts(message) + _part_texts(message))


def _listed_fact(memory: _Memory) -> model.ListedFact:
    return model.ListedFact(memory.id, memory.content, str((memory.metadata or {}).get(stories.MEMORY_KEY, "")))


def _is_forgotten(message: StoredMessage) -> bool:
    return not any(version.content or version.payload or version.parts for version in message.versions())


def _check_own(user: str, conversation: str) -> None:
    if not conversation.startswith(f"{user}/"):
        raise forbidden(f"conversation: expected a name that starts with '{user}/'")


async def _chats(calls: PersonaCalls, prefix: str) -> AsyncIterator[_Chat]:
    after: dict[str, str] = {}
    while True:
        page = await calls.query(_ChatPage, "conversations.list_of_persona", prefix=prefix, limit=str(PAGE_CHATS), **after)
        for chat in page.conversations:
            yield chat
        if not page.more:
            return
        after = {"after": page.cursor}


async def _find_chat(calls: PersonaCalls, conversation: str) -> _Chat:
    """Raises ApiError (404), also for a chat that has not reached this region, and that a deletion here would therefore miss."""
    async for chat in _chats(calls, conversation):
        if chat.id == conversation:
            return chat
    raise ApiError(404, "conversation_not_found", "the persona has no such chat with this user", NO)


async def _facts(calls: PersonaCalls, user: str, limit: int) -> list[model.ListedFact]:
    found = await calls.query(_Memories, "personas.recall", RecallQuery(limit=limit, user=user))
    return list(map(_listed_fact, found.memories))


class MemoryApi:
    def __init__(self, routes: RouteCaller, pipeline: Pipeline, budget_bytes: int) -> None:
        self._routes = routes
        self._pipeline = pipeline
        self._catalog = pipeline.catalog
        self._budget_bytes = budget_bytes

    async def _persona(self, call: Call, user: str) -> str:
        """The one behind the character's name. The chats of a user's own character outlast it."""
        name = persona_name(call)
        if character := await self._catalog.find(name, user):
            return character.persona
        own = PersonaCalls(self._routes, persona_of(name, user), b"", call.plan.timeout_s)
        has_chats = await anext(_chats(own, f"{user}/"), None) is not None
        return own.persona if has_chats or await _facts(own, user, 1) else name

    async def _authorize(self, call: Call) -> tuple[PersonaCalls, str]:
        """Returns the calls and the user. Raises ApiError (401) for a token that a revocation or an erasure has ended."""
        plan = call.plan
        user = check_name("user", plan.text("user"))
        calls = PersonaCalls(self._routes, await self._persona(call, user), plan.parameters.get(TOKEN_PARAMETER, b""), plan.timeout_s)
        try:
            issued_at = float(plan.text(KEY_ISSUED_AT)) if KEY_ISSUED_AT in plan.parameters else None
        except ValueError:
            raise bad(KEY_ISSUED_AT, plan.text(KEY_ISSUED_AT), "a Unix time") from None
        await asyncio.gather(api_keys.refuse_revoked(calls, user, issued_at), calls.call("context.gather", ContextQuery(user)))
        return calls, user

    async def overview(self, call: Call) -> model.MemoryOverview:
        calls, user = await self._authorize(call)
        chats = []
        async for chat in _chats(calls, f"{user}/"):
            chats.append(_listed(chat))
            if len(chats) > LISTED_MAX:
                break
        facts = await _facts(calls, user, LISTED_MAX + 1)
        chats.sort(key=lambda chat: chat.time, reverse=True)
        return model.MemoryOverview(user, chats[:LISTED_MAX], facts[:LISTED_MAX], max(len(chats), len(facts)) > LISTED_MAX)

    async def recall(self, call: Call, asked: model.MemoryQuestion) -> model.Recollection:
        """For a persona that remembers only within a chat, it shows what any chat of the story could recall."""
        calls, user = await self._authorize(call)
        character = await self._catalog.find(persona_name(call), user)
        reach: stories.Reach = "all" if character is not None and character.remembers == "all" else "story"
        question = await self._pipeline.screen_text(user, asked.question)
        query = ContextQuery(user, question, self._budget_bytes, story=asked.story, remember=reach)
        context = await calls.query(Context, "context.gather", query)
        pins = [Fact(pin.id, pin.content, pin.time) for pin in context.pins if not pin.is_lore]
        pinned = {pin.id for pin in pins}
        return model.Recollection(pins + [fact for fact in context.memories if fact.id not in pinned], context.passages)

    async def messages(self, call: Call, chat: model.ChatSelection) -> model.StoredMessages:
        """Recall never finds hidden text, so this list is the user's way to forget it."""
        calls, user = await self._authorize(call)
        _check_own(user, chat.conversation)
        page = await calls.all_branches(chat.conversation, PAGE_MESSAGES, chat.before)
        stored = [one.message for one in page if not _is_forgotten(one.message)]
        listed = list(map(_listed_message, stored))
        return model.StoredMessages(listed, page[0].position if len(page) == PAGE_MESSAGES else "")

    async def pin(self, call: Call, pin: model.NewPin) -> model.ListedFact:
        calls, user = await self._authorize(call)
        return await _pin(calls, user, replace(pin, content=await self._pipeline.screen_text(user, pin.content)))

    async def repetitions(self, call: Call, search: model.RepetitionSearch) -> model.Repetitions:
        calls, user = await self._authorize(call)
        return await _find_repetitions(calls, user, search)

    async def forget(self, call: Call, what: model.Forgetting) -> model.Forgotten:
        calls, user = await self._authorize(call)
        if what.replacement is not None:
            what = replace(what, replacement=await self._pipeline.screen_text(user, what.replacement))
        if what.fact:
            return await _forget_fact(calls, user, what.fact, what.replacement)
        if what.story:
            return await _forget_story(calls, user, what.story)
        assert what.conversation is not None
        _check_own(user, what.conversation)
        chat = await _find_chat(calls, what.conversation)
        if what.message:
            return await _forget_passage(calls, user, chat, what.message, what.replacement)
        await calls.call("conversations.delete", conversation=what.conversation)
        return model.Forgotten(1)


async def _pin(calls: PersonaCalls, user: str, pin: model.NewPin) -> model.ListedFact:
    digest = blake2b(f"{pin.story}/{pin.content}".encode(), digest_size=8).hexdigest()
    metadata = {stories.MEMORY_KEY: pin.story} if pin.story else None
    memory = NewMemory(pin.content, f"{user}/pin-{digest}", importance=1.0, user=user, metadata=metadata)
    await calls.call("personas.remember", memory)
    return model.ListedFact(f"{user}/pin-{digest}", pin.content, pin.story)


async def _message_pages(
    calls: PersonaCalls, user: str, start: model.SearchPosition | None
) -> AsyncIterator[tuple[model.SearchPosition, list[StoredMessage]]]:
    """Yield all the user's messages, by the chats' names and from each chat's end."""
    names = sorted([chat.id async for chat in _chats(calls, f"{user}/") if start is None or chat.id >= start.conversation])
    for name in names:
        before = start.before if start is not None and start.conversation == name else ""
        while page := await calls.all_branches(name, PAGE_MESSAGES, before):
            yield model.SearchPosition(name, before), [one.message for one in page]
            if len(page) < PAGE_MESSAGES:
                break
            before = page[0].position


async def _find_repetitions(calls: PersonaCalls, user: str, search: model.RepetitionSearch) -> model.Repetitions:
    finder = RepetitionFinder[model.ListedFact | model.RepeatingMessage](search.text, search.replacement or "")
    for fact in await _facts(calls, user, LISTED_MAX) if search.start is None else ():
        finder.compare(fact, fact.content)
        await asyncio.sleep(0)
    rest, pages = None, 0
    async for position, messages in _message_pages(calls, user, search.start):
        if pages == SEARCHED_PAGES_MAX:
            rest = model.RepetitionSearch(search.text, search.replacement, position)
            break
        pages += 1
        for listed in map(_listed_message, messages):
            finder.compare(model.RepeatingMessage(position.conversation, listed), "\n".join(listed.texts))
            await asyncio.sleep(0)  # analyzing a page of long messages would hold up other users
    found = finder.found()
    facts = [one for one in found if isinstance(one, model.ListedFact)]
    return model.Repetitions(facts, [one for one in found if isinstance(one, model.RepeatingMessage)], rest)


async def _forgotten(calls: PersonaCalls, user: str, text: str, replacement: str | None) -> model.Forgotten:
    """If the search fails, the text is forgotten all the same, and the client can repeat the search."""
    if not text:
        return model.Forgotten(1, model.Repetitions([], [], None))
    search = model.RepetitionSearch(text[: model.SEARCHED_LENGTH_MAX], replacement)
    try:
        return model.Forgotten(1, await _find_repetitions(calls, user, search))
    except ApiError:
        return model.Forgotten(1, model.Repetitions([], [], search))


async def _forget_fact(calls: PersonaCalls, user: str, fact_id: str, replacement: str | None) -> model.Forgotten:
    """A backend may have given a memory of this user any ID. A replacement is stored first, so that a failure loses nothing."""
    found = await calls.query(_Memories, "personas.recall", RecallQuery(user=user, id=fact_id))
    if not found.memories:
        raise ApiError(404, "not_found", "the persona has no such fact about this user", NO)
    fact = _listed_fact(found.memories[0])
    pinned = await _pin(calls, user, model.NewPin(replacement, fact.story)) if replacement else None
    if pinned is None or pinned.id != fact_id:
        await calls.without_token().call("personas.forget", id=fact_id)
    return await _forgotten(calls, user, fact.content, replacement)


async def _forget_story(calls: PersonaCalls, user: str, story: str) -> model.Forgotten:
    await calls.call("personas.forget_matching", MemorySelection(user, where={stories.MEMORY_KEY: story}))
    chats = [chat.id async for chat in _chats(calls, stories.prefix(user, story))]
    for conversation in chats:
        await calls.call("conversations.delete", conversation=conversation)
    return model.Forgotten(len(chats))


async def _forget_passage(calls: PersonaCalls, user: str, chat: _Chat, message_id: str, replacement: str | None) -> model.Forgotten:
    """Erase the text of all the message's versions, and of its copies on other branches."""
    found = await calls.query(_Found, "conversations.message", conversation=chat.id, id=message_id)
    if found.message is None:
        raise ApiError(404, "message_not_found", "the chat has no such message", NO)
    if replacement:
        await _pin(calls, user, model.NewPin(replacement, stories.story_of(chat.id)))
    kept = KeptMessage(found.message, user)
    if forgetting.is_title_of(kept.message, chat.title):
        await calls.call("conversations.patch_metadata", ConversationEdit({"title": None}, user), conversation=chat.id)
    others = [one.message for one in await calls.all_branches(chat.id, DEPTH_MAX)]
    for message in (*(one for one in others if _is_branch_copy(one, kept)), kept.message):
        for edit in forgetting.erasing_edits(message):
            await calls.call("conversations.edit_message", edit, conversation=chat.id, id=message.id)
    await calls.call("context.gather", ContextQuery(user, conversation=chat.id))  # renews the index
    return await _forgotten(calls, user, "\n".join(_stored_texts(found.message)), replacement)


def _is_branch_copy(other: StoredMessage, kept: KeptMessage) -> bool:
    is_same = (other.author, other.content) == (kept.message.author, kept.content)
    return is_same and other.branch != kept.message.branch and len(kept.content) >= DISTINCTIVE_LETTERS
