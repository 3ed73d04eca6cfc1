"""Carries out an alignment: changes a stored chat until its selected branch ends like the client's transcript, and opens the reply."""

import time
from collections.abc import Container
from hashlib import blake2b
from itertools import takewhile
from typing import Any, Final

from msgspec import UNSET, to_builtins
from msgspec.json import encode
from msgspec.structs import replace

from agent.roleplay.chat.conversations import forgetting, hidden_branches, quoting, recalled_branches
from agent.roleplay.chat.conversations.conversation_model import ALTERNATIVES_MAX
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas.model import (
    IMPORT_MESSAGES_MAX,
    ConversationEdit,
    ImportedMessage,
    MessageEdit,
    MessageImport,
    NewMessage,
)
from agent.roleplay.chat.transcripts import retries
from agent.roleplay.chat.transcripts.closings import Purpose
from agent.roleplay.chat.transcripts.differences import Rewrite, Switch
from agent.roleplay.chat.transcripts.messages import ASSISTANT, DELETED, GENERATED_BY, NOTES, USER, KeptMessage, SentMessage
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import OpenReply, TurnRequest
from agent.roleplay.chat.turns.recognition import DEPTH_MAX, Chat, Recognition
from agent.runtime.api.errors import ApiError

CHANGES_MAX: Final = 64
"""To earlier messages, per request. The next one goes on."""
BATCH_BYTES_MAX: Final = 1024 * 1024
NAME_LENGTH_MAX: Final = 200


def _can_change(kept: KeptMessage) -> bool:
    return len(kept.message.versions()) < ALTERNATIVES_MAX


def _derived_id(*origin: object) -> str:
    """Concurrent copies of a request derive the same IDs, so they store each message once."""
    return blake2b(encode(origin), digest_size=12).hexdigest()


def _state_of(message: StoredMessage) -> object:
    return message.id, message.selected_id, None if message.edited_at is UNSET else message.edited_at


def _batches(messages: list[ImportedMessage]) -> list[list[ImportedMessage]]:
    """There is at least one."""
    batches: list[list[ImportedMessage]] = [[]]
    size = 0
    for message in messages:
        length = len(encode(message))
        if batches[-1] and (len(batches[-1]) == IMPORT_MESSAGES_MAX or size + length > BATCH_BYTES_MAX):
            batches.append([])
            size = 0
        batches[-1].append(message)
        size += length
    return batches


def _edit_for(rewrite: Rewrite) -> MessageEdit:
    """Return the edit that applies a rewrite. The payload keeps the content that it replaces."""
    kept = rewrite.kept
    metadata = quoting.marked(kept.metadata, rewrite.content, rewrite.speech)
    if rewrite.content == kept.content and not rewrite.payload:
        return MessageEdit(metadata=metadata)
    if metadata.pop(forgetting.FORGOTTEN, None) or rewrite.payload:  # the client had only hidden it
        return MessageEdit(rewrite.content, metadata, rewrite.payload or UNSET)
    payload = {name: value for name, value in kept.payload.items() if name != DELETED}
    payload = payload or {"role": kept.role, "content": kept.content}
    if rewrite.is_deletion:
        payload[DELETED] = kept.text
    return MessageEdit(rewrite.content, metadata, payload)


def title_of(text: str) -> dict[str, Any]:
    """The metadata of a new conversation."""
    return {"title": forgetting.title_from(text)}


def new_reply(calls: PersonaCalls, request: TurnRequest, conversation: str, metadata: dict[str, Any]) -> NewMessage:
    return NewMessage(conversation, calls.persona, id=calls.new_id("reply"), user=request.user, metadata=metadata, streaming=True)


def opened(reply: NewMessage, prefill: str = "") -> OpenReply:
    assert reply.id is not None
    return OpenReply(reply.alternative_to or reply.id, reply.id, reply.metadata or {}, prefill)


def before(messages: list[StoredMessage], message_ids: Container[str]) -> list[StoredMessage]:
    """The messages that precede all of these."""
    return list(takewhile(lambda message: message.id not in message_ids, messages))


class ChatWriter:
    """Methods raise ApiError."""

    def __init__(self, calls: PersonaCalls, request: TurnRequest, recognition: Recognition, chat: Chat) -> None:
        self._calls = calls
        self._request = request
        self._recognition = recognition
        self._chat = chat
        self._removed = recognition.removed_text(chat)

    def _may_keep_original(self) -> bool:
        return self._chat.alignment.place.may_keep_original(self._recognition.device)

    async def store(self) -> OpenReply:
        await self._unfold_repeats()
        await self._select_versions()
        rewrites = [(self._chat.conversation, rewrite) for rewrite in self._chat.alignment.rewrites]
        rewrites += [(other, rewrite) for other, some in self._recognition.other_rewrites.items() for rewrite in some]
        for conversation, rewrite in rewrites[:CHANGES_MAX]:
            await self._edit_if_possible(conversation, rewrite.kept, _edit_for(rewrite))
        return await self._store_end()

    def count_skipped(self) -> int:
        """Count the messages that stay unstored because they may be removed ones, edited or sent anew."""
        if not self._removed.traces:
            return 0
        alignment = self._chat.alignment
        unstored = list(filter(self._removed.has, alignment.ignored))
        unstored += filter(self._is_resent_after_removal, alignment.place.added)
        return sum(self._is_newest(sent) or not self._removed.has_unchanged(sent) for sent in unstored)

    async def store_without_reply(self) -> None:
        """For a call whose own reply may be no part of the chat. The replies of such earlier calls have now come back, so they are."""
        await self._calls.add_batch(self._chat.conversation, MessageImport(self._new_messages()[:IMPORT_MESSAGES_MAX], self._request.user))

    # -- earlier messages

    async def _unfold_repeats(self) -> None:
        """Turn a first reply's versions into turns, once the client proves to resend nothing.

        Its user has then said "Hi" twice, which looked like a regeneration.
        """
        place = self._chat.alignment.place
        questions = [kept for kept in place.history if kept.role == USER]
        if not place.is_appended or place.latest.resends or len(questions) != 1:
            return
        reply = place.history[-1].message
        finished = [one for one in reply.versions() if one.content and not one.is_unfinished]
        if len(finished) < 2 or not 0 < len(questions[0].content) < DISTINCTIVE_LETTERS:
            return
        asked = SentMessage(USER, questions[0].content, questions[0].payload or None)
        turns = []
        for one in finished[1:]:
            turns.append(replace(self._message(asked, one.id), time=one.time))
            turns.append(ImportedMessage(_derived_id(one.id), reply.author, one.time, one.content, metadata=one.metadata))
        conversation = self._chat.conversation
        await self._calls.follow_edit(conversation, reply.id, MessageEdit(selected=finished[0].id))
        await self._calls.add_batch(conversation, MessageImport(turns, self._request.user))
        for one in finished[1:]:
            await self._calls.delete_version(conversation, reply.id, one.id)
        self._chat = await self._recognition.read_again(self._chat)

    async def _select_versions(self) -> None:
        """Another version may lead to other messages, so the chat is read again after each."""
        for selection in self._chat.selections:
            await self._calls.follow_edit(self._chat.conversation, selection.message, MessageEdit(selected=selection.version))
        also_recalled = self._chat.also_recalled or {}
        if self._chat.selections:
            self._chat = await self._recognition.read_again(self._chat)
        await self._keep_recalling(also_recalled | await self._original())
        for _ in range(CHANGES_MAX):
            switches = [one for one in self._chat.alignment.switches if one.version is not None or _can_change(one.kept)]
            if not switches:
                return
            await self._switch(switches[0])
            self._chat = await self._recognition.read_again(self._chat)

    async def _original(self) -> recalled_branches.Transcripts:
        """The transcript that the client may have branched from with this request."""
        place = self._chat.alignment.place
        if not self._may_keep_original():
            return {}
        abandoned = {kept.message.id for kept in place.abandoned}
        log = await self._calls.all_branches(self._chat.conversation, DEPTH_MAX)
        return hidden_branches.still_in_use([placed for placed in log if placed.message.id in abandoned])

    async def _keep_recalling(self, transcripts: recalled_branches.Transcripts) -> None:
        """The turn is stored even if the chat's metadata has no room for another branch."""
        if not transcripts:
            return
        patch = ConversationEdit(recalled_branches.as_patch(transcripts), self._request.user)
        try:
            await self._calls.patch_metadata(self._chat.conversation, patch)
        except ApiError as error:
            if error.code != "too_large":
                raise

    async def _switch(self, switch: Switch) -> None:
        """The later messages stay if the client still has them, as after correcting an old message."""
        conversation = self._chat.conversation
        branch = switch.kept is self._chat.alignment.place.last
        if switch.version is not None:
            await self._calls.follow_edit(conversation, switch.kept.message.id, MessageEdit(selected=switch.version, branch=branch))
            return
        alternative = self._alternative(switch.kept.message, switch.sent, branch=branch)
        await self._calls.add_batch(conversation, MessageImport([alternative], self._request.user))

    async def _edit_if_possible(self, conversation: str, kept: KeptMessage, edit: MessageEdit) -> None:
        """Edit a message, unless it is gone or has no room for the change."""
        try:
            await self._calls.follow_edit(conversation, kept.message.id, edit)
        except ApiError as error:
            if error.code not in ("too_large", "message_not_found"):
                raise

    # -- the new messages and the reply

    async def _store_end(self) -> OpenReply:
        alignment = self._chat.alignment
        metadata = {GENERATED_BY: self._calls.persona, **self._request.metadata}
        recognition = self._recognition
        notes = replace(alignment.notes(), instruction=recognition.instruction, device=recognition.device)
        metadata[NOTES] = to_builtins(notes)
        if traces := recognition.traces_without_message(self._chat.conversation):
            metadata = forgetting.with_deleted(metadata, traces)
        reply = new_reply(self._calls, self._request, self._chat.conversation, metadata)
        prefill = alignment.prefill
        replaced = None if self._may_keep_original() else next(iter(alignment.place.abandoned), None)
        if alignment.purpose() is Purpose.EXTENSION and alignment.place.last is not None and _can_change(alignment.place.last):
            replaced = alignment.place.last
            prefill = alignment.extended_text()
        added = alignment.place.added
        if retries.retries_empty_reply(alignment.place):
            replaced = alignment.place.last
            added = []
        if not added and replaced is not None and replaced.role == ASSISTANT and _can_change(replaced):
            messages = []
            reply = replace(reply, author=replaced.message.author, alternative_to=replaced.message.id, branch=True)
        elif messages := self._new_messages():
            reply = replace(reply, reply_to=messages[-1].alternative_to or messages[-1].id, reply_to_version=messages[-1].id)
        elif alignment.place.last is not None:
            reply = replace(reply, reply_to=alignment.place.last.message.id, reply_to_version=alignment.place.last.message.selected_id)
        questions = (one for one in messages if one.author == self._request.user)
        speeches = (quoting.speech_of(one.content or "", one.metadata or {}) for one in questions)
        opening = next(filter(None, speeches), "")
        title = None if alignment.place.history else title_of(opening)
        *earlier, last = [MessageImport(batch, self._request.user, title) for batch in _batches(messages)]
        for batch in earlier:
            await self._calls.add_batch(self._chat.conversation, batch)
        await self._calls.add_turn(last, reply)
        return opened(reply, "" if forgetting.is_copy(prefill, self._removed.traces) else prefill)

    def _new_messages(self) -> list[ImportedMessage]:
        """If the client has abandoned messages, the first new one starts a branch, or else a copy of the last common one does.

        The copy also starts a branch far back, which the client may keep beside the other. Only a message's selected version is indexed.
        """
        alignment = self._chat.alignment
        added = [] if retries.is_retry(alignment.place) else alignment.place.added
        messages = []
        if alignment.place.abandoned:
            replaced = alignment.place.abandoned[0]
            stays_indexed = alignment.place.is_far_back or self._may_keep_original()
            if added and replaced.role == added[0].role and _can_change(replaced) and not stays_indexed:
                messages.append(self._alternative(replaced.message, added[0], branch=True))
                added = added[1:]
            elif alignment.place.last is not None and _can_change(alignment.place.last):
                messages.append(self._copy(alignment.place.last))
        previous = _state_of(alignment.place.history[-1].message) if alignment.place.history else None
        for index, sent in enumerate(added):
            marked = replace(sent, is_quoted=False) if index < self._recognition.opening_length else sent
            messages.append(self._message(marked, messages[-1].id if messages else previous))
        return messages

    def _message(self, sent: SentMessage, origin: object) -> ImportedMessage:
        """Return the message word for word, or only its trace if it has been forgotten or deleted."""
        author = self._request.user if sent.role == USER else self._calls.persona
        name = sent.name[:NAME_LENGTH_MAX] if sent.role in (USER, ASSISTANT) else ""
        message = ImportedMessage(_derived_id(origin, sent.identity), author, time.time(), "", author_name=name or None)
        if self._is_resent_after_removal(sent):
            return replace(message, metadata={forgetting.FORGOTTEN: [forgetting.trace_of(sent.traced_text)]})
        metadata = quoting.marked({}, sent.content, sent.text if sent.is_quoted else "")
        place = self._chat.alignment.place
        if place.follows_lone_message and sent is place.messages[place.anchors[0].sent]:
            generated = place.history[place.anchors[0].kept]  # it moves to the new branch
            metadata[GENERATED_BY] = generated.metadata.get(GENERATED_BY, self._calls.persona)
        return replace(message, content=sent.content, payload=sent.payload, metadata=metadata or None)

    def _is_newest(self, sent: SentMessage) -> bool:
        place = self._chat.alignment.place
        return any(sent is newest for newest in place.messages[place.newest :])

    def _is_resent_after_removal(self, sent: SentMessage) -> bool:
        """Tell a removed message from one that the user has just typed again."""
        place = self._chat.alignment.place
        if self._removed.traces and self._is_newest(sent):
            if not place.history and self._recognition.regenerates_forgotten(sent.traced_text):
                return True
            is_copy = forgetting.is_copy(sent.traced_text, self._removed.traces, exactly=True)
            return is_copy and self._may_regenerate(sent)
        return self._removed.has(sent)

    def _may_regenerate(self, sent: SentMessage) -> bool:
        """Tell whether the request may ask for another reply to a message that was removed."""
        place = self._chat.alignment.place
        if any(kept.role == ASSISTANT for kept in place.abandoned[:1]):
            return True
        if place.abandoned and len(sent.text) >= DISTINCTIVE_LETTERS and place.was_deleted(sent):
            return True  # its reply was deleted too
        follows_deletion = place.last is not None and forgetting.DELETED in place.last.metadata
        if not place.is_named:
            return follows_deletion
        is_emptied = bool(self._recognition.traces_without_message(self._chat.conversation))
        asks_again = self._request.store == "always"
        if not asks_again and (is_emptied or (follows_deletion and not place.is_appended)):
            return True
        opening = self._recognition.opening_of(self._chat) if place.starts_again else None
        earlier = place.history
        if opening is not None and self._removed.may_belong_to(opening, sent):
            earlier = opening
        has_question = any(kept.role == USER and not kept.is_set_aside for kept in earlier)
        return not has_question and any(kept.is_generated for kept in place.history)

    def _alternative(self, stored: StoredMessage, sent: SentMessage, *, branch: bool) -> ImportedMessage:
        return replace(self._message(sent, _state_of(stored)), author=stored.author, alternative_to=stored.id, branch=branch)

    def _copy(self, kept: KeptMessage) -> ImportedMessage:
        copy = self._alternative(kept.message, SentMessage(kept.role, kept.content), branch=True)
        return replace(copy, content=kept.content, payload=kept.payload or None, metadata=kept.metadata or None)
