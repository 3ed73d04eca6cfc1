"""Finds the stored chat that a prompt continues, among those that the user's index suggests."""

import asyncio
import time
from collections.abc import Callable
from functools import cached_property, partial
from itertools import groupby, pairwise, takewhile
from typing import Final, NamedTuple

from agent.roleplay.chat.conversations import forgetting, hidden_branches, quoting
from agent.roleplay.chat.conversations.hidden_branches import Selection
from agent.roleplay.chat.conversations.recalled_branches import Transcripts
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas.context_model import ALIGNED_MESSAGES, Passage, SimilarChat
from agent.roleplay.chat.personas.stories import story_of
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.transcripts import matching, removed_places, scaffolding, side_calls
from agent.roleplay.chat.transcripts.alignment import Alignment
from agent.roleplay.chat.transcripts.continuation import STRONG_SHARE, Continuation, is_from_other_device
from agent.roleplay.chat.transcripts.differences import Rewrite
from agent.roleplay.chat.transcripts.messages import (
    ASSISTANT,
    NOTES,
    USER,
    Identity,
    KeptMessage,
    SentMessage,
    deleted_traces_in,
    latest_notes,
    newest_start,
    stored_sentences,
)
from agent.roleplay.chat.transcripts.prompts import Prompt
from agent.roleplay.chat.transcripts.same_chat import is_same_chat
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS, line_key, without_label
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import TurnRequest

DEPTH_MARGIN: Final = 16
DEPTH_MAX: Final = 2000
CURRENT_S: Final = 1800.0
"""For this long, a common line that is sent again belongs to the user's latest chat."""
INLINE_LENGTH_MAX: Final = 256 * 1024
"""More text than this is compared on a thread."""
ALIGNED_END: Final = 4
_MARKS: Final = frozenset({quoting.KEY, forgetting.FORGOTTEN, forgetting.DELETED})


def traces_in(history: list[KeptMessage]) -> list[forgetting.Trace]:
    """Return the traces of the messages that must not return. One that the client deleted may."""
    traces = []
    for kept in history:
        if not kept.is_deleted:
            traces += kept.traces
        traces += forgetting.held_by(kept.message, forgetting.DELETED)
        traces += forgetting.held_by(kept.message, forgetting.EDITED)
    return traces


class RemovedText:
    """Recognizes the forgotten and deleted messages among those that a request would store.

    Compares a transcript with the traces in its `own` chat, and in the `originals` that it copies.
    """

    def __init__(self, place: Continuation, own: list[KeptMessage], originals: list[list[KeptMessage]]) -> None:
        self._stored = own + [kept for history in originals for kept in history]
        self.traces = traces_in(self._stored)
        self._place = place
        self._transcript = place.messages
        self._originals = originals
        self._common: dict[str, set[int]] = {}

    def has(self, sent: SentMessage) -> bool:
        """Tell whether a resent message is a removed one, an altered copy, or a piece of one."""
        if not self.traces:
            return False
        if self.has_unchanged(sent):
            return True
        if not self._unmatched:
            return False
        if sent.identity in self._substitutes:
            return True
        if sent.role not in self._common:
            self._common[sent.role] = stored_sentences(self._stored, sent.role)
        return forgetting.is_copy(sent.text, self._unmatched, common=self._common[sent.role])

    def has_unchanged(self, sent: SentMessage) -> bool:
        texts = (sent.traced_text, without_label(sent.traced_text))
        is_whole = any(forgetting.is_copy(text, self.traces, exactly=True) for text in texts)
        return is_whole or sent.identity in self._pieces

    def may_belong_to(self, messages: list[KeptMessage], sent: SentMessage) -> bool:
        """Tell whether a message was forgotten among these, or was deleted, which leaves no place."""
        traces = traces_in(messages) + deleted_traces_in(self._stored)
        return forgetting.is_copy(sent.traced_text, traces, exactly=True)

    @cached_property
    def _unmatched(self) -> list[forgetting.Trace]:
        """Return the traces without an exact copy in the transcript, which may have an altered one."""
        resent = {fingerprint(sent.text) for sent in self._transcript}
        return [trace for trace in self.traces if trace[0] not in resent]

    @cached_property
    def _substitutes(self) -> set[Identity]:
        transcript = self._transcript
        chats = [(self._place.history, self._place.matches)]
        chats += [(one, removed_places.copies_in(transcript, one)) for one in self._originals]
        missing = {trace[0] for trace in self._unmatched}
        found: set[Identity] = set()
        for history, matches in chats:
            places = removed_places.RemovedPlaces(transcript, history, missing)
            found.update(sent.identity for sent in places.substitutes(matches))
        return found

    @cached_property
    def _pieces(self) -> set[Identity]:
        """Find the pieces of removed replies that the client shows as several messages."""
        removed: set[Identity] = set()
        for role, run in groupby(self._transcript, key=lambda sent: sent.role):
            pieces = [sent.identity for sent in run]
            text = "".join(piece.text for piece in pieces)
            if role == ASSISTANT and forgetting.is_copy(text, self.traces, exactly=True):
                removed.update(pieces)
        return removed


def is_exact_resend(transcript: Prompt, stored: list[StoredMessage], user: str) -> bool:
    """Recognize the usual request: an unchanged copy of the chat's end, and one new message.

    Such a request changes no stored message, so only its last turns need to be aligned.
    """
    resent = transcript.messages[-1 - transcript.compared : -1]
    if not 2 * ALIGNED_END <= len(resent) <= len(stored) or transcript.opening:
        return False
    if transcript.messages[-1].role != USER or not _is_settled(stored, user):
        return False
    for sent, message in zip(resent, stored[-len(resent) :], strict=True):
        role = USER if message.author == user else ASSISTANT
        if sent.role != role or sent.text.strip() != str(message.content).strip():
            return False
        if sent.original or sent.payload or message.payload:
            return False
    return True


def _is_settled(stored: list[StoredMessage], user: str) -> bool:
    """Tell whether nothing is set aside, and the previous request has left no question open."""
    for message in stored:
        for version in message.alternatives or (message,):
            if version.metadata and not _MARKS.isdisjoint(version.metadata):
                return False
    last = KeptMessage(stored[-1], user)
    notes = last.notes
    has_doubts = notes.scaffolding or notes.removed or notes.unconfirmed or notes.omitted
    return last.is_generated and not (has_doubts or notes.appended)


class Chat(NamedTuple):
    conversation: str
    alignment: Alignment
    depth: int
    """How many of its latest messages are compared."""
    selections: tuple[Selection, ...] = ()
    """They lead to the branch that the alignment is about."""
    also_recalled: Transcripts | None = None
    """Changes to the conversation's recalled branches."""
    branch_ids: frozenset[str] = frozenset()
    """Of the messages that `selections` lead through."""

    def has_left(self, passage: Passage) -> bool:
        """Whether the passage is from another branch of this chat. Deleted or kept elsewhere, the user does not want it here."""
        if passage.conversation != self.conversation:
            return False
        if not self.selections:
            return passage.on_other_branch
        is_fork = any(selection.message == passage.id for selection in self.selections)  # it still shows the other branch's version
        return is_fork or passage.id not in self.branch_ids


def _resends_whole(place: Continuation) -> bool:
    """Tell an imported chat, which has no generated reply to show, from another chat's examples."""
    resent = (place.history[match.kept] for match in place.matches if match.sent < place.newest)
    if not any(kept.role == USER and kept.speech for kept in resent):
        return False
    return all(kept.role != USER for kept in place.history[place.matches[-1].kept + 1 :])


def _is_source(place: Continuation) -> bool:
    """Tell whether the transcript comes from this chat of another story."""
    return bool(place.anchors or _resends_whole(place)) and is_same_chat(place, is_current=False)


def _may_change_start(place: Continuation) -> bool:
    """Tell whether the messages before the first known reply could replace or edit stored ones."""
    if place.follows_lone_message:
        return True
    return place.is_whole and place.matches[0].sent > 0 and place.matches[0].kept > 0


def _before_first_reply(history: list[KeptMessage]) -> list[KeptMessage]:
    return list(takewhile(lambda kept: not kept.is_generated, history))


def _with_forgotten_apart(prompt: Prompt, history: list[KeptMessage]) -> Prompt:
    """Separate each forgotten message from the next one, to which the client has joined it."""
    traces = [trace for kept in history if not kept.is_deleted for trace in kept.traces]
    if not traces:
        return prompt
    stored = {kept.content for kept in history}
    messages = []
    for sent in prompt.messages:
        parts = forgetting.split_after_copy(sent.content, traces)
        is_joined = parts and not sent.payload and sent.content not in stored
        messages += [SentMessage(sent.role, part) for part in parts] if is_joined else [sent]
    return prompt._replace(messages=messages)


class Recognition:
    """One request's view of a user's chats. Methods raise ApiError."""

    def __init__(self, calls: PersonaCalls, request: TurnRequest, prompt: Prompt) -> None:
        self.transcript = prompt._replace(keeps_history=request.keeps_history)
        self.instruction = line_key(prompt.instruction)
        notes = request.metadata.get(NOTES)
        device = notes.get("device") if isinstance(notes, dict) else None
        self.device = device if isinstance(device, int) else 0
        self.opening_length = 0
        """How many of the first messages of a new chat are scaffolding."""
        self.other_rewrites: dict[str, list[Rewrite]] = {}
        """The same scaffolding in the user's other chats, by conversation."""
        self._calls = calls
        self._request = request
        self._single = prompt.single
        self._sent = prompt.messages
        self._histories: dict[str, list[KeptMessage]] = {}
        self._logs: dict[str, list[KeptMessage]] = {}
        """The messages of all branches, for the chats that needed them."""

    async def find(self, candidates: list[SimilarChat]) -> Chat:
        """Find the prompt's chat, and read what is needed to store the prompt in it."""
        chat = await self._find_in_story(candidates)
        if not self._request.dry_run and self._request.store != "never":
            await self._read_distant_traces(chat)
        return chat

    async def _find_in_story(self, candidates: list[SimilarChat]) -> Chat:
        """Find the chat in the request's story, and drop the messages that come from another."""
        own = [one for one in candidates if story_of(one.conversation) == self._request.own_story]
        chat = await self._find_among(own)
        place = chat.alignment.place
        if place.anchors and not _may_change_start(place):
            return chat
        messages = place.messages if place.anchors else self.transcript.messages
        own_start = place.anchors[0].sent if place.anchors else newest_start(messages)
        for other in candidates:
            if other in own or not other.depth:
                continue
            foreign = (await self._compare(other)).alignment.place
            if _is_source(foreign) and (not place.anchors or foreign.matches[0].sent < own_start):
                self.transcript = self.transcript._replace(messages=messages[own_start:], opening=[])
                self._single = None
                return await self._find_among(own)
        return chat

    async def _read_distant_traces(self, chat: Chat) -> None:
        """Read all branches if a fork, or a return to an earlier point, may store resent messages.

        Their traces may be older than the compared messages, or on another branch.
        """
        place = chat.alignment.place
        repeats_start = any(kept.traces for kept in place.history[-2:])
        is_bot = place.latest.appended and not repeats_start
        needs_opening = place.starts_again and not (place.is_whole or is_bot)
        if len(place.added) <= len(place.messages) - place.newest and not needs_opening:
            return
        goes_back = bool(place.abandoned or chat.selections or needs_opening)
        for conversation, history in self._histories.items():
            is_needed = goes_back if conversation == chat.conversation else self._copies(history)
            if is_needed:
                log = await self._calls.all_branches(conversation, DEPTH_MAX)
                self._logs[conversation] = self._kept([placed.message for placed in log])

    def opening_of(self, chat: Chat) -> list[KeptMessage] | None:
        """Return the messages before the chat's first reply, or None if they have not been read."""
        place = chat.alignment.place
        if place.is_whole:
            return _before_first_reply(place.history)
        log = self._logs.get(chat.conversation, [])
        return _before_first_reply(log) if 0 < len(log) < DEPTH_MAX else None

    def removed_text(self, chat: Chat) -> RemovedText:
        """Return what is left of the removed messages of this chat, and of those that it copies."""
        others = self._histories | self._logs
        own = others.pop(chat.conversation, [])
        if traces := self.traces_without_message(chat.conversation):
            own = self._kept([StoredMessage(content="", metadata={forgetting.DELETED: traces})])
        originals = [one for one in others.values() if traces_in(one) and self._copies(one)]
        return RemovedText(chat.alignment.place, own, originals)

    def traces_without_message(self, conversation: str) -> list[forgetting.Trace]:
        """Return the traces of a chat whose messages have all been deleted."""
        return self._calls.emptied.get(conversation, [])

    def regenerates_forgotten(self, text: str) -> bool:
        """Tell whether a new message was forgotten after the same reply, as in a fork's original."""
        newest = newest_start(self._sent)
        is_first = all(sent.role != USER for sent in self._sent[:newest])
        is_plain = not any(sent.payload for sent in self._sent[newest:])
        if is_first and is_plain and not self._request.conversation and self._forgot_opening(text):
            return True
        if not newest:
            return False
        reply = fingerprint(self._sent[newest - 1].text)
        for history in self._histories.values():
            for before, kept in pairwise(history):
                is_forgotten = not kept.is_deleted and forgetting.is_copy(text, kept.traces, exactly=True)
                if is_forgotten and before.is_generated and forgetting.fingerprint_of(before.message) == reply:
                    return True
        return False

    def _forgot_opening(self, text: str) -> bool:
        """Tell whether a chat that the user has just written in began with this forgotten or deleted text."""
        for conversation, history in self._histories.items():
            opening = _before_first_reply(history)
            lacks_question = all(kept.role != USER for kept in opening)
            traces = traces_in(opening) + (deleted_traces_in(history) if lacks_question else [])
            is_current = self._written_at(conversation) >= time.time() - CURRENT_S
            if is_current and forgetting.is_copy(text, traces, exactly=True):
                return True
        return False

    def _copies(self, history: list[KeptMessage]) -> bool:
        """Tell whether the transcript has a distinctive message of another chat, as a fork does."""
        stored = {forgetting.fingerprint_of(kept.message) for kept in history[1:]}  # not the greeting
        stored.update(trace[0] for trace in traces_in(history))
        texts = (sent.text for sent in self.transcript.messages)
        return any(len(text.encode()) >= DISTINCTIVE_LETTERS and fingerprint(text) in stored for text in texts)

    def _written_at(self, conversation: str) -> float:
        last = self._histories[conversation][-1:]
        return max((one.time for kept in last for one in kept.message.versions()), default=0.0)

    def _is_same(self, chat: Chat) -> bool:
        latest = max(time.time() - CURRENT_S, *map(self._written_at, self._histories))
        return is_same_chat(chat.alignment.place, is_current=self._written_at(chat.conversation) >= latest)

    def _likelihood(self, chat: Chat) -> tuple[bool, int, tuple[float, int], float]:
        place = chat.alignment.place
        copies = sum(place.history[match.kept].has(place.messages[match.sent]) for match in place.matches)
        return place.is_expected(), copies, place.fit(), self._written_at(chat.conversation)

    async def _find_among(self, candidates: list[SimilarChat]) -> Chat:
        """The best candidate is usually right, so the others are read only if it leaves a doubt."""
        named = self._request.conversation
        if named and all(one.conversation != named for one in candidates):
            candidates = [SimilarChat(named, 0), *candidates]
        candidates = sorted(candidates, key=lambda one: one.conversation != named)
        if self._single is not None:
            await self._read_all(candidates)
            self._unfold()
        chats = []
        for candidate in candidates:
            chat = await self._compare(candidate)
            if (named and chat.alignment.place.history) or chat.alignment.place.is_certain():
                return await self._with_older_part(chat)
            if named:
                await self._read_all(candidates)
                break
            chats.append(chat)
        same = list(filter(self._is_same, chats))
        if same:
            return await self._with_older_part(max(same, key=self._likelihood))
        return await self._new_chat(named or self._calls.new_conversation(self._request.user, self._request.story))

    async def read_again(self, chat: Chat) -> Chat:
        """After a change to it."""
        history = await self._read(chat.conversation, chat.depth)
        return await self._aligned(chat.conversation, history, chat.depth, tuple(chat.alignment.scaffolding))

    def quotes_a_chat(self, chat: Chat) -> bool:
        """Whether the prompt continues no chat, but hands a part of one to the model."""
        if chat.alignment.place.anchors or (self._request.conversation and len(self.transcript.messages) == 1):
            return False
        return any(side_calls.quotes_chat(chat.alignment.place.messages, history, self.instruction) for history in self._histories.values())

    def _depth(self, candidate: SimilarChat) -> int:
        return min(
            max(candidate.depth, min(len(self.transcript.messages) + len(self.transcript.opening), ALIGNED_MESSAGES)) + DEPTH_MARGIN,
            DEPTH_MAX,
        )

    def _kept(self, messages: list[StoredMessage]) -> list[KeptMessage]:
        return [KeptMessage(message, self._request.user) for message in messages]

    async def _read(self, conversation: str, depth: int) -> list[KeptMessage]:
        history = self._histories[conversation] = self._kept(await self._calls.history(conversation, depth))
        return history

    async def _read_all(self, candidates: list[SimilarChat]) -> None:
        unread = [one for one in candidates if one.conversation not in self._histories]
        extra = ALIGNED_MESSAGES if self._single is not None else 0
        await asyncio.gather(*(self._read(one.conversation, self._depth(one) + extra) for one in unread))

    def _unfold(self) -> None:
        assert self._single is not None
        named = self._histories.get(self._request.conversation, [])
        if named and not (latest_notes(named).speaker or self._single.persona_label((), named[-1:])):
            return  # the user has typed the labels
        replies = [kept for history in self._histories.values() for kept in history[-DEPTH_MARGIN:] if kept.is_generated]
        names = [self._calls.persona, self._request.character, *(kept.notes.speaker for kept in replies)]
        self._single.keep_together(kept for history in self._histories.values() for kept in history)
        if label := self._single.persona_label(names, replies):
            _, messages = scaffolding.split_opening(self._single.unfold(label))
            self.transcript = self.transcript._replace(messages=messages, speaker=label)

    async def _computed[T](self, history: list[KeptMessage], compute: Callable[[], T]) -> T:
        length = sum(len(message.text) for message in self.transcript.messages) + sum(len(kept.text) for kept in history)
        return await asyncio.to_thread(compute) if length > INLINE_LENGTH_MAX else compute()

    async def _aligned(self, conversation: str, history: list[KeptMessage], depth: int, inherited: tuple[int, ...] = ()) -> Chat:
        is_named = bool(self._request.conversation)
        transcript = _with_forgotten_apart(self.transcript, history)
        align = partial(Alignment, transcript, history, is_whole=len(history) < depth, is_named=is_named, inherited=inherited)
        return Chat(conversation, await self._computed(history, align), depth)

    async def _aligned_end(self, stored: list[StoredMessage]) -> Alignment | None:
        """Align only the end of an exact resend. Return None if that leaves any doubt."""
        if not is_exact_resend(self.transcript, stored, self._request.user):
            return None
        transcript = self.transcript._replace(compared=ALIGNED_END)
        end = self._kept(stored[-ALIGNED_END:])
        is_named = bool(self._request.conversation)
        align = partial(Alignment, transcript, end, is_whole=False, is_named=is_named)
        alignment = await self._computed(end, align)
        return alignment if alignment.place.is_expected() and len(alignment.place.anchors) > 1 else None

    async def _compare(self, candidate: SimilarChat) -> Chat:
        depth = self._depth(candidate)
        history = self._histories.get(candidate.conversation)
        if not history:
            stored = await self._calls.history(candidate.conversation, depth)
            if alignment := await self._aligned_end(stored):
                self._histories[candidate.conversation] = alignment.place.history
                return Chat(candidate.conversation, alignment, depth)
            history = self._histories[candidate.conversation] = self._kept(stored)
        chat = await self._aligned(candidate.conversation, history[-depth:], depth)
        may_be_hidden = history and newest_start(chat.alignment.place.messages) and not chat.alignment.place.has_last_reply
        return await self._on_hidden_branch(chat) or chat if may_be_hidden else chat

    async def _on_hidden_branch(self, shown: Chat) -> Chat | None:
        """The chat as it would be on the branch that has the transcript's last reply, if that is not the selected one."""
        messages = shown.alignment.place.messages
        end = newest_start(messages)
        log = await self._calls.all_branches(shown.conversation, shown.depth)
        shown_ids = {kept.message.id for kept in shown.alignment.place.history}
        hidden = self._kept([placed.message for placed in log if placed.message.id not in shown_ids])
        matches = await self._computed(hidden, partial(matching.match, messages, max(end - DEPTH_MARGIN, 0), end, hidden))
        anchors = [match for match in matches if hidden[match.kept].is_generated and match.share >= STRONG_SHARE]
        if not anchors:
            return None
        target = hidden[anchors[-1].kept].message.id
        if len(log) == shown.depth:  # the fork may be older
            log = await self._calls.all_branches(shown.conversation, DEPTH_MAX)
        ids = [placed.message.id for placed in log]
        if target not in ids:
            return None
        history, selections = hidden_branches.path_to(log[: ids.index(target) + 1])
        chat = await self._aligned(shown.conversation, self._kept(history[-shown.depth :]), shown.depth, tuple(shown.alignment.scaffolding))
        is_better = bool(chat.alignment.place.anchors) and chat.alignment.place.fit() > shown.alignment.place.fit()
        if not is_better:
            return None
        chat = chat._replace(selections=tuple(selections), branch_ids=frozenset(message.id for message in history))
        left = [kept for kept in shown.alignment.place.history if kept.message.id not in chat.branch_ids]
        if self._request.conversation and not is_from_other_device(left, self.device):
            return chat
        # A client without a header can only return to a transcript that it has kept as a chat of its own. So it has both.
        left_ids = shown_ids - chat.branch_ids
        also_recalled = hidden_branches.still_in_use([placed for placed in log if placed.message.id in left_ids])
        also_recalled[hidden_branches.branch_of(history[-1])] = {}
        return chat._replace(also_recalled=also_recalled)

    async def _with_older_part(self, chat: Chat) -> Chat:
        place = chat.alignment.place
        needs_start = place.follows_lone_message and not place.is_whole
        if chat.selections or not (needs_start or place.has_older_change()):
            return chat
        self.transcript = self.transcript._replace(compared=DEPTH_MAX)
        depth = min(len(self.transcript.messages) + ALIGNED_MESSAGES, DEPTH_MAX)
        return await self.read_again(chat._replace(depth=max(depth, chat.depth)))

    async def _new_chat(self, conversation: str) -> Chat:
        """It inherits what the user's other chats have shown about their client."""
        inherited = {key: None for history in self._histories.values() for key in latest_notes(history).scaffolding}
        # A deep note looks like a placeholder while the chat is short.
        inherited |= {line_key(line): None for sent in self.transcript.opening for line in sent.lines if line.startswith("[")}
        chat = await self._aligned(conversation, [], DEPTH_MARGIN, tuple(inherited))
        self.opening_length = scaffolding.unlabelled_opening(chat.alignment.place.messages, self.transcript.prefill)
        for other, history in self._histories.items():
            length, places = scaffolding.shared_opening(chat.alignment.place.messages, history)
            self.opening_length = max(self.opening_length, length)
            if rewrites := [Rewrite(history[place], history[place].content) for place in places if not history[place].is_set_aside]:
                self.other_rewrites[other] = rewrites
        return chat
