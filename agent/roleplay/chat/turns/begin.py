"""Begins a turn.

No storage failure fails a chat client's turn: the model can answer without memory, and the client's next prompt has the message again.
The completions endpoint refuses a turn for which that is uncertain.
A backend sends its question only once, so that fails like any other write, and the SDKs retry it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import dropwhile
from math import inf
from typing import Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from agent.roleplay.chat.admission import Shed
from agent.roleplay.chat.conversations import lines
from agent.roleplay.chat.conversations.payloads import check_messages
from agent.roleplay.chat.personas.context_model import TRANSCRIPT_MESSAGES_MAX, Context, ContextQuery, Passage, Recent, Search
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.transcripts import retries, side_calls
from agent.roleplay.chat.transcripts.closings import Purpose
from agent.roleplay.chat.transcripts.continuation import Continuation
from agent.roleplay.chat.transcripts.messages import ASSISTANT
from agent.roleplay.chat.transcripts.prompts import Prompt, read_prompt
from agent.roleplay.chat.transcripts.wording import lines_of
from agent.roleplay.chat.turns import api_keys, tool_steps, writer
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import (
    BACKGROUND,
    CAUSE_DELETED,
    NO_HISTORY,
    OVERLOADED,
    PATIENCE_SHARE,
    HistoryWanted,
    OpenReply,
    TurnRequest,
    TurnStart,
)
from agent.roleplay.chat.turns.questions import Place, Question
from agent.roleplay.chat.turns.recognition import Chat, Recognition
from agent.runtime.api.errors import NO, ApiError

INLINE_MESSAGES_MAX: Final = 500
"""A longer prompt is read on a thread."""
_IN_FLIGHT: Final[WeakValueDictionary[tuple[str, ...], asyncio.Lock]] = WeakValueDictionary()
"""Copies of a request begin one after the other, so that the second finds the chat that the first has opened."""


class _StorageError(Exception):
    def __init__(self, reason: str) -> None:
        self.reason = reason


async def begin(
    calls: PersonaCalls, request: TurnRequest, history: HistoryWanted = NO_HISTORY, recall_until: float | None = None
) -> TurnStart:
    """Begin a turn. Once it is stored, it waits for its context until the loop's time `recall_until`.

    Raises ApiError for a bad request, a revoked token, or a `question` that could not be stored.
    """
    check_messages(request.messages)
    turn = _Beginning(calls, request, history, recall_until)
    try:
        await (turn.from_prompt() if request.messages else turn.from_question())
        start = turn.start
    except _StorageError as error:
        start = replace(turn.start, unstored_reason=error.reason) if turn.start.reply is None else replace(turn.start, shed=Shed.RECALL)
    return start if turn.recent is None else replace(start, context=replace(start.context, recent=turn.recent))


async def turn_away(calls: PersonaCalls, request: TurnRequest) -> TurnStart:
    """Respond for an overloaded owner. A flood must not let a revoked token through to the model."""
    if not request.messages:
        raise ApiError(429, OVERLOADED, "too many turns are waiting at the user's owner", NO)
    if calls.has_token or request.api_key_issued_at is not None:
        with suppress(_StorageError):
            await _Beginning(calls, request).check_credentials()
    reason = BACKGROUND if request.store == "never" else OVERLOADED
    return TurnStart(unstored_reason=reason, shed=Shed.STORAGE)


def _own_messages(place: Continuation) -> set[str]:
    """The IDs of the stored messages that a request brings itself."""
    if not place.is_appended:
        return {place.history[match.kept].message.id for match in place.matches}
    if not (retries.is_retry(place) or retries.retries_empty_reply(place)):
        return set()
    asked = list(dropwhile(lambda kept: kept.role == ASSISTANT, reversed(place.history)))
    return {kept.message.id for kept in asked[: len(place.added)]}


def _text_of_question(request: TurnRequest, place: Place) -> str:
    """What to recall for. A turn that follows a reply or a tool's result goes on with the latest text."""
    if request.question is not None:
        return request.question
    candidates = [*place.earlier, place.question] if place.question else place.earlier
    texts = (line.text for message in reversed(candidates) if (line := lines.line_of(message, request.user)) and line.role != lines.TOOL)
    return next(filter(None, texts), "")


def _without_shown_lines(passage: Passage, shown: set[str]) -> Passage:
    """This also keeps out the scaffolding that no later request has exposed yet, as long as the client still sends it."""
    own = lines_of(passage.content)
    if shown.isdisjoint(own):
        return passage
    return replace(passage, content="\n".join(line for line in own if line not in shown))


class _Beginning:
    def __init__(
        self, calls: PersonaCalls, request: TurnRequest, history: HistoryWanted = NO_HISTORY, recall_until: float | None = None
    ) -> None:
        self.start = TurnStart(unstored_reason=BACKGROUND)
        """What has been achieved so far."""
        self.recent: Recent | None = None
        """It is read before anything is stored, and outlasts a failure of recall."""
        self._calls = calls
        self._history = history
        self._request = request
        self._recall_until = recall_until
        self._repeated: set[str] = set()
        """The ID of the stored question, if a tool loop has sent it again."""

    async def _patiently[T](self, work: Awaitable[T]) -> T:
        try:
            async with asyncio.timeout(self._calls.timeout_s * PATIENCE_SHARE):
                return await work
        except TimeoutError:
            raise _StorageError("timeout") from None
        except ApiError as error:
            if error.status == 401:
                raise
            raise _StorageError(error.code) from None

    async def _search(self, query: ContextQuery) -> Search:
        """Begin the search, and check the token and the API key."""
        await api_keys.refuse_revoked(self._calls, self._request.user, self._request.api_key_issued_at)
        return await self._calls.search(query)

    async def check_credentials(self) -> None:
        await self._patiently(self._search(ContextQuery(self._request.user)))

    async def _store_beside(self, recall: Coroutine[None, None, None], store: Callable[[], Awaitable[None]]) -> None:
        """Recall and store at once where that is possible, so that other devices see the question early."""
        recalling = asyncio.create_task(recall)
        try:
            await self._calls.before_writing(recalling)
            await store()
        except _StorageError:
            await recalling  # the model still gets the context
            raise
        else:
            await self._finish_recall(recalling)
        finally:
            if not recalling.cancel() and not recalling.cancelled():
                recalling.exception()  # the write's failure is the one to report

    async def _finish_recall(self, recalling: asyncio.Task[None]) -> None:
        """Give up a late recall, or the caller would time out and leave the stored reply empty."""
        if self.start.reply is not None and self._recall_until is not None and not recalling.done():
            await asyncio.wait([recalling], timeout=self._recall_until - asyncio.get_running_loop().time())
            if not recalling.done():
                raise _StorageError("timeout")
        await recalling

    def _on_stored(self, conversation: str, reply: OpenReply) -> None:
        self.start = replace(self.start, conversation=conversation, reply=reply, unstored_reason="")

    async def _keep_recent(self, conversation: str, place: Place) -> None:
        """A summary that reaches beyond the prompt's end would tell what has not happened yet."""
        user = self._request.user
        summary = await self._calls.summary(conversation) if self._history.summary and place.earlier else None
        if summary is not None and summary.time > place.earlier[-1].time:
            summary = None
        is_sent = self._request.question is not None
        question = None if is_sent or place.question is None else lines.question_of(place.question, user)
        self.recent = Recent(lines.latest_lines(place.earlier, user, self._history.size), question, summary)

    # -- from a backend's question

    async def from_question(self) -> None:
        request = self._request
        conversation = request.conversation or self._calls.new_conversation(request.user, request.story)
        question = Question(self._calls, request, conversation, self._history.size)
        place = None if question.is_appended else await question.find_place()
        text = _text_of_question(request, place or Place([]))
        query = request.context_query(text, [], conversation)
        search = await self._search(query)
        place = place or await question.find_place()  # the search has brought the chat into memory
        if self._history.size:
            await self._keep_recent(conversation, place)
        replaced = {question.id, *(one.id for one in (place.question, place.replaced, place.edited) if one is not None)}
        left_at = place.earlier[-1].time if place.earlier else -inf
        is_final = question.is_appended or request.shared

        def is_quotable(passage: Passage) -> bool:
            """An earlier attempt may have stored the question. What follows it is about to become another branch."""
            return passage.conversation != conversation or (passage.id not in replaced and (is_final or passage.time <= left_at))

        async def recall() -> None:
            context = await search.recall(query)
            self.start = replace(
                self.start, context=replace(context, passages=list(filter(is_quotable, context.passages))), query=query.query
            )

        try:
            await self._store_beside(recall(), partial(self._store_question, conversation, question, place))
        except ApiError as error:
            if self.start.reply is None:
                raise
            raise _StorageError(error.code) from None  # only recall has failed

    async def _store_question(self, conversation: str, question: Question, place: Place) -> None:
        request = self._request
        if request.store == "never":
            return
        if request.dry_run:
            self.start = replace(self.start, conversation=conversation, unstored_reason="")
            return
        self._on_stored(conversation, await question.store(place))

    # -- from a client's prompt

    async def from_prompt(self) -> None:
        request = self._request
        is_long = len(request.messages) > INLINE_MESSAGES_MAX
        prompt = await asyncio.to_thread(read_prompt, request.messages) if is_long else read_prompt(request.messages)
        if not prompt.messages:
            await self.check_credentials()
            return
        if step := await self._patiently(tool_steps.find(self._calls, request)):
            prompt, self._repeated = read_prompt(step.messages), {step.question_id}
        key = (self._calls.persona, request.user, request.story, request.conversation, prompt.messages[-1].text)
        lock = _IN_FLIGHT.setdefault(key, asyncio.Lock())
        await self._patiently(lock.acquire())
        try:
            await self._align(prompt)
        except _StorageError as error:
            if error.reason != CAUSE_DELETED:
                raise
            await self._align(prompt)  # usually a failed request has just deleted its empty reply
        finally:
            lock.release()

    async def _align(self, prompt: Prompt) -> None:
        request = self._request
        recognition = Recognition(self._calls, request, prompt)
        chat, find_context = await self._patiently(self._recognize(prompt, recognition))
        messages = chat.alignment.place.messages
        is_trusted = bool(request.conversation) and not (request.keeps_history or request.may_be_task)
        may_guess = request.store != "always" and not is_trusted
        if not messages or (may_guess and (side_calls.is_labelling(messages, prompt.instruction) or recognition.quotes_a_chat(chat))):
            return

        if self._history.size and request.conversation:
            await self._patiently(self._read_before_prompt(chat))
        text = prompt.query()
        if not text and (text := self._earlier_question()):
            find_context = partial(self._calls.context, request.context_query(text, [], chat.conversation))

        async def recall() -> None:
            context = await self._patiently(find_context())
            self.start = replace(self.start, context=self._quotable(context, prompt, chat), query=text)

        await self._store_beside(recall(), partial(self._store_prompt, prompt, recognition, chat, may_guess=may_guess))

    def _earlier_question(self) -> str:
        """The one that a tool's result goes on with."""
        if self._repeated:
            return read_prompt(self._request.messages).query()
        stored = [] if self.recent is None else self.recent.lines
        return next((line.text for line in reversed(stored) if line.role == lines.USER), "")

    async def _read_before_prompt(self, chat: Chat) -> None:
        place = chat.alignment.place
        own = _own_messages(place) | self._repeated
        if not (place.is_appended or own):  # the chat starts here
            stored = []
        elif chat.selections:  # that branch is not selected yet
            stored = [kept.message for kept in place.history]
        else:
            stored = await self._calls.latest(chat.conversation, self._history.size)
        await self._keep_recent(chat.conversation, Place(writer.before(stored, own)))

    async def _store_prompt(self, prompt: Prompt, recognition: Recognition, chat: Chat, *, may_guess: bool) -> None:
        request = self._request
        has_no_message = request.store != "always" and chat.alignment.purpose() is Purpose.TASK
        if request.store == "never" or has_no_message or (may_guess and self._is_task(prompt, chat)):
            await self._store_earlier_replies(recognition, chat)
            return
        if request.dry_run:
            self.start = replace(self.start, conversation=chat.conversation, unstored_reason="")
            return
        chat_writer = writer.ChatWriter(self._calls, request, recognition, chat)
        reply = await self._patiently(chat_writer.store())
        self._on_stored(chat.conversation, reply)
        self.start = replace(self.start, skipped=chat_writer.count_skipped())

    def _is_task(self, prompt: Prompt, chat: Chat) -> bool:
        place = chat.alignment.place
        if self._request.may_be_task and not side_calls.is_first_message(place.messages[-1], place.history):
            return True
        return side_calls.is_reworking(place.messages, prompt.instruction, is_named=place.is_named)

    async def _store_earlier_replies(self, recognition: Recognition, chat: Chat) -> None:
        """A group's calls pass for tasks if their instruction is unknown, and many of them may follow each other."""
        place = chat.alignment.place
        is_confirmed = place.anchors and place.added and not place.abandoned and all(sent.role == ASSISTANT for sent in place.added)
        if is_confirmed and not (chat.selections or self._request.dry_run or self._request.store == "never"):
            await self._patiently(writer.ChatWriter(self._calls, self._request, recognition, chat).store_without_reply())

    def _shown(self, prompt: Prompt) -> Prompt:
        """The part that the model will see."""
        return read_prompt(self._request.messages[self._request.dropped :]) if self._request.dropped else prompt

    async def _recognize(self, prompt: Prompt, recognition: Recognition) -> tuple[Chat, Callable[[], Awaitable[Context]]]:
        """Return the prompt's chat, and a function that recalls its context."""
        request = self._request
        fingerprints = list(map(fingerprint, self._shown(prompt).likely_texts()[-TRANSCRIPT_MESSAGES_MAX:]))
        query = request.context_query(prompt.query(), fingerprints, request.conversation)
        if request.remember != "chat":
            search = await self._search(query)
            return await recognition.find(search.chats), partial(search.recall, query)
        search = await self._search(replace(query, bytes=0, remember=None))
        chat = await recognition.find(search.chats)
        return chat, partial(search.recall, replace(query, conversation=chat.conversation))

    def _quotable(self, context: Context, prompt: Prompt, chat: Chat) -> Context:
        """Without the passages that the prompt has, and those that the client has replaced, deleted or branched away from."""
        request = self._request
        shown_messages = self._shown(prompt).messages
        unquotable = chat.alignment.unquotable_ids(len(prompt.messages) - len(shown_messages))
        texts = (payload.get("content") for payload in request.messages[request.dropped :])
        shown = set(lines_of("\n".join(text for text in texts if isinstance(text, str))))
        passages = [one for one in context.passages if one.conversation != chat.conversation or one.id not in unquotable]
        passages = [_without_shown_lines(one, shown) for one in passages if not chat.has_left(one)]
        return replace(context, passages=[one for one in passages if one.content], chats=[])
