"""An AI persona's replicated state: `sidecar.persona(name)`."""

import base64
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Final, Literal, TypedDict, Unpack

from pilotfish.context import Context
from pilotfish.conversations import Conversation, ConversationChange, Message
from pilotfish.documents import Documents, Level, level_options, persist, poll
from pilotfish.errors import Conflict, InvalidRequest, NotFound
from pilotfish.parts import length_of
from pilotfish.portal import current_caller
from pilotfish.replies import IDLE_TIMEOUT_S, STREAMING, ReplyWriter, TokenMerger
from pilotfish.reply_reports import ReplyReports
from pilotfish.transport import json_body, segment
from pilotfish.turns import Turn

if TYPE_CHECKING:
    from pilotfish.cards import Card

COLLECTION: Final = "personas"
HISTORY_PAGE: Final = 1000
IMPORT_MESSAGES: Final = 200
IMPORT_BYTES: Final = 512 * 1024


@dataclass(frozen=True, slots=True)
class Memory:
    id: str
    content: str
    importance: float
    time: float
    user: str | None
    score: float
    """Combined importance and recency, or how well it matches the query or embedding."""
    metadata: dict[str, Any] = field(default_factory=dict, hash=False)

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> "Memory":
        return cls(item["id"], item["content"], item["importance"], item["time"], item["user"], item["score"], item.get("metadata", {}))


class PromptOptions(TypedDict, total=False):
    """What `turn` and `context` can say about the prompt."""

    name: str
    """The user's display name."""
    instructions: str
    """They precede the character in the system message."""
    card: "Card"
    """Takes the place of the stored character."""
    window_tokens: int
    """The model's context size, instead of the character's."""
    shared: bool
    """Other users read the conversation, so the prompt has only that conversation and lore."""
    speaker: str
    """The persona that replies, if it is another than this one, which holds the conversation."""
    reply_to: str
    """The stored message to answer, instead of a new one."""


def _prompt_fields(options: PromptOptions) -> dict[str, Any]:
    card = options.get("card")
    texts = card and {"name": card.name, "prompt": card.prompt, "lore": card.lore}
    return {name: value for name, value in {**options, "card": texts}.items() if value}


async def list_conversations(documents: Documents, path: str, query: dict[str, str]) -> AsyncIterator[Conversation]:
    while True:
        page = await documents.request("GET", path, query, collection=COLLECTION)
        for item in page["conversations"]:
            yield Conversation.of(item)
        if not page["more"]:
            return
        query["after"] = page["cursor"]


def _given(**fields: Any) -> dict[str, Any]:
    return {name: dict(value) if isinstance(value, Mapping) else value for name, value in fields.items() if value is not None}


def _batches(messages: Iterable[Mapping[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """At least one batch, which may be empty."""
    batch: list[dict[str, Any]] = []
    size = 0
    for message in map(dict, messages):
        message_size = len(json_body(message))
        if batch and (len(batch) == IMPORT_MESSAGES or size + message_size > IMPORT_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(message)
        size += message_size
    yield batch


def _floats(embedding: Iterable[float] | None) -> list[float] | None:
    return None if embedding is None else [float(number) for number in embedding]  # also accepts NumPy arrays


def _whose(user: str | None, all_users: bool) -> dict[str, str]:
    """The query of a listing. The agent refuses one that names nobody, such as with an ID that the application failed to find."""
    query = {"user": user} if user else {}
    return query | {"all_users": "true"} if all_users else query


def _owner(user: str | EllipsisType | None, shared: str = "character") -> str | None:
    """None for the shared one. A missing ID must not publish what is private, or replace or delete what is shared."""
    if user is None:
        raise InvalidRequest(f"user: found None, expected a user's ID; leave the argument out for the shared {shared}", "bad_request")
    return None if user is ... else user


class Persona:
    """An AI character's conversations, memories, emotions and relationships. Get one from `sidecar.persona(name)`.

    It holds no data: each method calls the agent, in the session of the client's documents. The first write creates the persona.
    """

    def __init__(self, documents: Documents, name: str, consistency: Level | None = None, started_at: float | None = None) -> None:
        self.name = name
        self._documents = documents
        self._consistency = consistency
        self._started_at = started_at
        self._streams: dict[tuple[object, str], float] = {}
        """By caller and conversation, when the turn or the stream began whose block the caller is in.

        Memories and relationships belong to no conversation, so the outermost block also has an entry with an empty name.
        """

    def since(self, started_at: float | None) -> "Persona":
        """A handle for work that began at this Unix time. Its writes raise Conflict if a deletion or an erasure has overtaken it."""
        return Persona(self._documents, self.name, self._consistency, started_at)

    async def _request(self, method: str, action: str, body: Any = None, **query: str) -> dict[str, Any]:
        query |= level_options(self._consistency)
        conversation = query.get("conversation") or (body or {}).get("conversation", "")
        started = self._started_at or self._streams.get((current_caller(), conversation))
        return await self._documents.request(method, self._path(action), query, body, collection=COLLECTION, started=started)

    def _path(self, action: str) -> str:
        return f"/v1/personas/{segment(self.name)}/{action}"

    async def remember(
        self,
        content: str,
        *,
        id: str | None = None,
        importance: float = 0.5,
        embedding: Iterable[float] | None = None,
        user: str | None = None,
        lore: bool = False,
        metadata: Mapping[str, Any] | None = None,
        time: float | None = None,
    ) -> str:
        """Store or replace a memory, and return its ID. `importance` is 0 to 1, and 1 pins it. Erasing `user` removes the memory.

        It needs `user`, or `lore` for what every user's prompt may quote. With neither, `id` must be that of a user's memory.
        `time` is when it was learned, in Unix seconds.
        """
        body = _given(content=content, id=id, importance=importance, embedding=_floats(embedding), user=user, metadata=metadata, time=time)
        return str((await self._request("POST", "memories", body, **_given(lore="true" if lore else None)))["id"])

    async def forget(self, id: str) -> None:
        await self._request("DELETE", "memories", id=id)
        self._allow_rewriting()

    async def forget_all(self, *, user: str | None = None, lore: bool = False, where: Mapping[str, Any] | None = None) -> int:
        """Remove the memories that `recall` would select with these arguments, and return their number. Needs `user` or `lore`."""
        response = await self._request("POST", "forget", _given(user=user, lore=lore or None, where=where))
        self._allow_rewriting()
        return int(response["forgotten"])

    async def recall(
        self,
        limit: int = 10,
        *,
        query: str | None = None,
        embedding: Iterable[float] | None = None,
        user: str | None = None,
        lore: bool = False,
        where: Mapping[str, Any] | None = None,
    ) -> list[Memory]:
        """The memories that best match the text `query`, the `embedding` or both, or else the best by importance and recency.

        `user` selects those about one user, and `lore` adds the persona's own. Without `user`, only the lore is returned.
        `where` selects those whose metadata has each of these values.
        """
        body = _given(limit=limit, query=query, embedding=_floats(embedding), user=user, lore=lore or None, where=where)
        return list(map(Memory.of, (await self._request("POST", "recall", body))["memories"]))

    async def context(
        self,
        user: str,
        query: str,
        *,
        size: int = 8000,
        story: str = "",
        conversation: str = "",
        remember: Literal["story", "all", "chat"] | None = None,
        time_zone: str = "",
        prompt: bool = True,
        **options: Unpack[PromptOptions],
    ) -> Context:
        """The prompt that `turn` would give for the user's message `query`, and about `size` bytes of each kind of quote.

        It stores nothing. The latest turns come from `conversation`. With `prompt=False`, the result has only the quotes.
        `remember` overrides the character's setting. `time_zone` is the user's, such as `Europe/Berlin`, for questions about a day.
        """
        body = _given(user=user, query=query, bytes=size, story=story or None, conversation=conversation or None, remember=remember)
        parameters = _given(time_zone=time_zone or None, prompt="true" if prompt else None)
        return Context.of(await self._request("POST", "context", body | _prompt_fields(options), **parameters))

    async def set_character(
        self,
        *,
        card: bytes = b"",
        prompt: str = "",
        user: str | EllipsisType = ...,
        model: str = "",
        remember: Literal["story", "all", "chat"] = "story",
        make_room: bool = False,
        window_tokens: int = 0,
        summarize: bool = False,
        started_at: float | None = None,
    ) -> None:
        """Serve this persona as a model, from the contents of a character card's file, a prompt, or both.

        With `user`, it is that user's own character, which nobody else sees. `started_at` is that of `since`.
        The other options are those of `completions.personas`.
        """
        body = _given(card=base64.b64encode(card).decode(), prompt=prompt, model=model, remember=remember, make_room=make_room)
        body |= _given(window_tokens=window_tokens or None, summarize=summarize or None)
        await self._character("PUT", _owner(user), body, started_at or self._started_at)

    async def character(self, *, user: str | None = None) -> dict[str, Any] | None:
        """What `set_character` has stored, with the texts of its card."""
        return await self._character("GET", user)

    async def delete_character(self, *, user: str | EllipsisType = ...) -> None:
        """Its chats and memories stay."""
        await self._character("DELETE", _owner(user))

    async def _character(self, method: str, user: str | None, body: object = None, started: float | None = None) -> dict[str, Any] | None:
        """The route takes no consistency level or session."""
        response = await self._documents.request(method, self._path("character"), _given(user=user), body, started=started)
        character: dict[str, Any] | None = response["character"]
        return character

    async def feel(self, changes: Mapping[str, float], *, user: str | EllipsisType = ..., half_life_s: float | None = None) -> None:
        """Add to emotions, which start at 0 and stay between -1 and 1. Concurrent changes add up.

        With `user`, the mood is only in that user's prompts, and otherwise in everyone's. With `half_life_s`, the changes fade.
        """
        await self._request("POST", "emotions", _given(changes=changes, user=_owner(user, "mood"), half_life_s=half_life_s))

    async def emotions(self, *, user: str | None = None) -> dict[str, float]:
        """The shared emotions, or those towards one user."""
        return dict((await self._request("GET", "emotions", **_given(user=user)))["emotions"])

    async def relate(self, user: str, changes: Mapping[str, float]) -> None:
        """Add to aspects of the relationship with a user, such as trust. They merge like emotions."""
        await self._request("POST", "relationships", {"user": user, "changes": dict(changes)})

    async def relationships(self, user: str | None = None, *, all_users: bool = False) -> dict[str, dict[str, float]]:
        """Aspects by user: of one `user`, or of `all_users`."""
        return dict((await self._request("GET", "relationships", **_whose(user, all_users)))["relationships"])

    async def add_message(
        self,
        conversation: str,
        author: str,
        content: str | None = None,
        *,
        id: str | None = None,
        reply_to: str | None = None,
        user: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        payload: Mapping[str, Any] | None = None,
        on_dropped: Callable[[list[str]], None] | None = None,
        author_name: str | None = None,
        reply_to_version: str | None = None,
    ) -> str:
        """Append a message, and return its ID. Raises Conflict if `reply_to` does not reach this region in time.

        An existing `id` replaces that message's content. Erasing `user`, by default the author, removes the message.
        `payload` is the whole message in a model provider's format; `content` then defaults to its text.
        `on_dropped` receives the IDs of the old messages that retention dropped for this one. It must not block.
        `reply_to_version` keeps an answer with that version of its question, even if the user has selected another since.
        """
        body = _given(conversation=conversation, author=author, content=content, id=id, reply_to=reply_to, user=user)
        body |= _given(metadata=metadata, payload=payload, author_name=author_name, reply_to_version=reply_to_version)
        response = await self._request("POST", "messages", body)
        if on_dropped is not None and "dropped" in response:
            on_dropped(response["dropped"])
        return str(response["id"])

    def stream_message(
        self,
        conversation: str,
        author: str,
        *,
        id: str | None = None,
        reply_to: str | None = None,
        user: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        author_name: str | None = None,
        alternative_to: str | None = None,
        branch: bool = False,
        reply_to_version: str | None = None,
        idle_timeout_s: float = IDLE_TIMEOUT_S,
    ) -> ReplyWriter:
        """A new message, or with `alternative_to` a new alternative, whose text is written piece by piece. Use it with `async with`.

        The reply is interrupted when nothing has been written for `idle_timeout_s`.
        """
        first = _given(conversation=conversation, author=author, id=id, reply_to=reply_to, user=user, metadata=metadata)
        first |= _given(author_name=author_name, alternative_to=alternative_to, branch=branch or None, reply_to_version=reply_to_version)
        start = partial(self._request, "POST", "messages", {**first, "streaming": True})
        return self._writer(conversation, start, idle_timeout_s, user if user != author else None)

    def turn(
        self,
        user: str,
        question: str | None = None,
        *,
        conversation: str = "",
        story: str = "",
        size: int = 8000,
        metadata: Mapping[str, Any] | None = None,
        idle_timeout_s: float = IDLE_TIMEOUT_S,
        time_zone: str = "",
        regenerate: bool | str = False,
        id: str | None = None,
        plan: str = "",
        prompt: bool = True,
        **options: Unpack[PromptOptions],
    ) -> Turn:
        """Store the user's message, assemble the prompt, and open the persona's reply, all in one request. Use it with `async with`.

        `conversation` starts with `USER/`, and defaults to a new one in `story`. Without `question`, the reply follows its last message.
        `regenerate` makes the reply an alternative of the last one, or of the one with this ID. With `question`, it replaces the last
        exchange. `id` and `metadata` are the reply's. Entering the block raises PlanExceeded once the user's tokens have reached `plan`,
        such as `20000/day`. The other options are those of `context`.
        """
        query = _given(time_zone=time_zone or None, prompt="true" if prompt else None)
        body = _given(user=user, question=question, conversation=conversation, story=story, bytes=size, metadata=metadata, id=id)
        body |= _given(regenerate=regenerate or None, plan=plan or None) | _prompt_fields(options)
        return Turn(partial(self._request, "POST", "turns", body, **query), partial(self._writer, idle_timeout_s=idle_timeout_s, user=user))

    def continue_message(self, conversation: str, id: str, *, idle_timeout_s: float = IDLE_TIMEOUT_S) -> ReplyWriter:
        """Write more into a message's selected version. Entering the block raises NotFound, or Conflict while it has another writer."""
        start = partial(self._request, "POST", "continue", conversation=conversation, id=id)
        user, slash, _ = conversation.partition("/")
        return self._writer(conversation, start, idle_timeout_s, user if slash else None)

    def _writer(
        self, conversation: str, start: Callable[[], Awaitable[dict[str, Any]]], idle_timeout_s: float, user: str | None
    ) -> ReplyWriter:
        """`user` is the one whom the reply answers."""

        async def post(tokens: dict[str, Any], wait: str = "", **reply: str) -> dict[str, Any]:
            if wait:
                query = {"conversation": conversation, **reply, **level_options(self._consistency)}
                return await self._documents.request("POST", self._path("stream"), query, tokens, collection=COLLECTION, wait_s=float(wait))
            if await self._documents.offer_tokens(tokens, persona=self.name, conversation=conversation, **reply):
                return {"status": STREAMING}
            return await self._request("POST", "stream", tokens, conversation=conversation, **reply)

        follow = partial(self._reply_pages, conversation)
        block = self._stream_block(conversation, time.time())
        reports = ReplyReports(self._documents, self._path("refusal"), conversation, user) if user else None
        return ReplyWriter(
            self._request, {}, start=start, post=post, follow=follow, idle_timeout_s=idle_timeout_s, block=block, reports=reports
        )

    @contextmanager
    def _stream_block(self, conversation: str, started_at: float) -> Iterator[None]:
        caller = current_caller()
        names = [conversation] if (caller, "") in self._streams else [conversation, ""]
        for name in names:
            self._streams[caller, name] = started_at
        try:
            yield
        finally:
            for name in names:
                self._streams.pop((caller, name), None)

    def _allow_rewriting(self, conversation: str = "") -> None:
        """Let a block write again what it has deleted itself."""
        self._streams.pop((current_caller(), conversation), None)

    async def stop_message(self, conversation: str, id: str) -> str:
        """End a streaming message with its text so far, and return its status. That is not `stopped` if it had already ended."""
        return str((await self._request("POST", "stop", conversation=conversation, id=id))["status"])

    async def follow_message(self, conversation: str, id: str) -> AsyncIterator[str]:
        """The text of a message so far, and then each further piece, until it ends. Raises NotFound."""
        first = await self._request("GET", "stream", conversation=conversation, id=id)  # needs no database while the reply streams
        if "alternative" in first:
            text = first["text"]
            status = first["status"]
            alternative = first["alternative"]
        else:  # it has ended
            message = await self.message(conversation, id)
            if message is None:
                raise NotFound(f"message {id} is not in this conversation", "message_not_found", 404)
            text = message.content
            status = message.status
            alternative = message.version
        if text:
            yield text
        if status == STREAMING:
            async for page in self._reply_pages(conversation, id, alternative, str(len(text))):
                if page["text"]:
                    yield page["text"]

    def _tokens(self, conversation: str, message: Message) -> AsyncIterator[dict[str, Any]]:
        cursor = f"{len(message.content)}.{length_of(message.parts)}"
        return self._reply_pages(conversation, message.id, message.version, cursor)

    async def _reply_pages(self, conversation: str, id: str, alternative: str, after: str) -> AsyncIterator[dict[str, Any]]:
        options = {"conversation": conversation, "id": id, "alternative": alternative, **level_options(self._consistency)}
        async for page in poll(self._documents, self._path("stream"), COLLECTION, options, after):
            yield page
            if page["status"] != STREAMING:
                return

    async def import_messages(
        self,
        conversation: str,
        messages: Iterable[Mapping[str, Any]],
        *,
        user: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        restore: bool = False,
    ) -> int:
        """Append messages with their original times, in batches. Existing IDs are skipped; returns the number of new ones.

        Each has `id`, `author`, `time` in Unix seconds, and `content` or `payload`. It may have `metadata`, `author_name`, `user`,
        `reply_to`, `alternative_to` and `branch`. The argument `metadata` becomes the conversation's, unless that has some.
        Deleted messages are skipped too, as are those from before the conversation's deletion or erasure, unless you pass `restore`.
        """
        query = {"restore": "true"} if restore else {}
        imported = 0
        for batch in _batches(messages):
            body = _given(messages=batch, user=user, metadata=metadata)
            imported += (await self._request("POST", "import", body, conversation=conversation, **query))["imported"]
        return imported

    async def add_alternative(
        self,
        conversation: str,
        message: str,
        author: str,
        content: str | None = None,
        *,
        metadata: Mapping[str, Any] | None = None,
        payload: Mapping[str, Any] | None = None,
        branch: bool = False,
    ) -> str:
        """Store and select a regenerated version of the author's message, and return the alternative's ID. Earlier versions are kept.

        With `branch`, the later messages stay with the earlier version, and the history continues from this one.
        """
        body = _given(conversation=conversation, author=author, content=content, alternative_to=message, metadata=metadata, payload=payload)
        return str((await self._request("POST", "messages", body | _given(branch=branch or None)))["alternative"])

    async def edit_message(
        self,
        conversation: str,
        id: str,
        *,
        content: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        selected: str | None = None,
        payload: Mapping[str, Any] | None = None,
        branch: bool = False,
    ) -> None:
        """Select an alternative by its ID, or change the selected one. `content` and `payload` are replaced together. Raises NotFound.

        With `branch`, the later messages stay with the alternative that was selected. A message that has branches always does that.
        """
        body = _given(content=content, metadata=metadata, selected=selected, payload=payload, branch=branch or None)
        await self._request("PATCH", "messages", body, conversation=conversation, id=id)

    async def delete_message(self, conversation: str, id: str) -> None:
        await self._request("DELETE", "messages", conversation=conversation, id=id)

    async def pop_message(self, conversation: str) -> Message | None:
        """Delete and return the last message of the selected branch. Concurrent calls at one replica get different messages."""
        while last := await self.history(conversation, 1):
            with suppress(Conflict):
                await self._request("POST", "pop", conversation=conversation, id=last[0].id)
                return last[0]
        return None

    async def delete_alternative(self, conversation: str, message: str, alternative: str) -> None:
        """Delete a version and its branch. Raises Conflict for a message's only one.

        If it was selected, the previous one takes its place, or else the next.
        """
        if not alternative:
            raise ValueError("expected the ID of an alternative")
        await self._request("DELETE", "messages", conversation=conversation, id=message, alternative=alternative)

    async def message(self, conversation: str, id: str) -> Message | None:
        """One message, of any branch."""
        found = (await self._request("GET", "message", conversation=conversation, id=id))["message"]
        return None if found is None else Message.of(found)

    async def history(
        self, conversation: str, limit: int = 100, *, before: str = "", after: str = "", oldest: bool = False, all_branches: bool = False
    ) -> list[Message]:
        """A page of the selected branch, oldest first. A reply never precedes its cause.

        By default it has the latest messages, and with `oldest` the first. `before` and `after` take a message's ID or `position`.
        """
        options = _given(after=after or None, oldest="true" if oldest else None, all_branches="true" if all_branches else None)
        page = await self._request("GET", "messages", conversation=conversation, limit=str(limit), before=before, **options)
        return list(map(Message.of, page["messages"]))

    async def watch(
        self, conversation: str, *, limit: int = 100, after: str = "", tokens: bool = False
    ) -> AsyncIterator[ConversationChange]:
        """The latest `limit` messages, and then only what changes. Survives restarts of the agent.

        With `tokens`, a streaming message changes with each piece of its `content`, instead of every few seconds.
        """
        changes = self._changes(conversation, limit, after)
        if tokens:
            changes = TokenMerger(partial(self._tokens, conversation)).merge(changes)
        async with aclosing(changes):
            async for change in changes:
                yield change

    async def _changes(self, conversation: str, limit: int, after: str) -> AsyncGenerator[ConversationChange]:
        options = {"conversation": conversation, "limit": str(limit), **level_options(self._consistency)}
        async for page in poll(self._documents, self._path("changes"), COLLECTION, options, after):
            if page["reset"] or page["messages"] or page["deleted"] or "metadata" in page:
                yield ConversationChange.of(page)

    async def watch_history(self, conversation: str, *, tokens: bool = False) -> AsyncIterator[list[Message]]:
        """The whole conversation, each time it changes. Messages from other regions may be inserted before the end."""
        known: dict[str, Message] = {}
        has_existed = False
        async for change in self.watch(conversation, limit=HISTORY_PAGE, tokens=tokens):
            if change.reset:
                known = {message.id: message for message in await persist(partial(self._earlier, conversation, change))}
            known.update((message.id, message) for message in change.messages)
            for deleted in change.deleted:
                known.pop(deleted, None)
            if has_existed := has_existed or bool(known):
                yield sorted(known.values(), key=lambda message: message.position)

    async def _earlier(self, conversation: str, change: ConversationChange) -> list[Message]:
        """The messages that a reset left out."""
        earlier, page, more = list[Message](), change.messages, change.more
        while more:
            try:
                page = await self.history(conversation, HISTORY_PAGE, before=page[0].id)
            except Conflict:  # that message has just been deleted
                earlier, page = [], await self.history(conversation, HISTORY_PAGE)
            earlier, more = page + earlier, len(page) == HISTORY_PAGE
        return earlier

    def conversations(
        self, *, user: str | EllipsisType | None = ..., prefix: str = "", all_users: bool = False
    ) -> AsyncIterator[Conversation]:
        """In the order of their IDs: those with a message or metadata of `user`, those with a `prefix`, or those of `all_users`."""
        if prefix and user in (None, "") and not all_users:  # the agent would list every user's conversations with that prefix
            raise InvalidRequest(f"user: found {user!r}, expected a user's ID; leave the argument out to select by prefix", "bad_request")
        query = {**_whose(None if user is ... else user, all_users), "prefix": prefix, **level_options(self._consistency)}
        return list_conversations(self._documents, self._path("conversations"), query)

    async def set_conversation_metadata(self, conversation: str, metadata: Mapping[str, Any], *, user: str | None = None) -> None:
        """Replace it, creating the conversation if needed. Erasing `user` removes it."""
        await self._request("PUT", "conversations", _given(metadata=metadata, user=user), conversation=conversation)

    async def patch_conversation_metadata(self, conversation: str, changes: Mapping[str, Any], *, user: str | None = None) -> None:
        """Change only these keys; None removes one. Raises NotFound if the conversation does not exist, such as after its deletion."""
        await self._request("PATCH", "conversations", _given(metadata=changes, user=user), conversation=conversation)

    async def delete_conversation(self, conversation: str) -> None:
        await self._request("DELETE", "conversations", conversation=conversation)
        self._allow_rewriting(conversation)
