"""The two sides of an alignment: the messages that a client sends, and those of a stored chat."""

from copy import copy
from functools import cached_property
from typing import Any, Final, NamedTuple

from msgspec import UNSET, Struct, ValidationError, convert, field

from agent.roleplay.chat.conversations import forgetting, quoting
from agent.roleplay.chat.conversations.payloads import checksum_as_text, is_other_message
from agent.roleplay.chat.conversations.stored_message import Alternative, StoredMessage
from agent.roleplay.chat.personas.model import GENERATED_BY as GENERATED_BY
from agent.roleplay.chat.scoring.fingerprints import without_reasoning
from agent.roleplay.chat.transcripts.wording import Wording, key_of, letters_of, line_key, lines_of

USER: Final = "user"
ASSISTANT: Final = "assistant"
NOTES: Final = "client_notes"
"""The metadata key of such a reply's `ClientNotes`."""
FINISH_REASON: Final = "finish_reason"
MODEL_ERROR: Final = "error"
"""The metadata key of such a reply's finish reason, and its value if the model's stream failed."""
DELETED: Final = forgetting.DELETED_TEXT


class ClientNotes(Struct, frozen=True, omit_defaults=True):
    """What one request has shown about its client, for the chat's next request. Numbers are keys of texts: see `wording.key_of`."""

    scaffolding: list[int] = field(default_factory=list, name="moving_lines")
    """The lines that the client seems to add to its prompts."""
    removed: list[int] = field(default_factory=list, name="scaffolding")
    """The lines that stored notes list as taken out of messages, perhaps by mistake. No request adds any."""
    unconfirmed: list[int] = []
    """Text that counts as speech if the next request has it in the same place."""
    omitted: dict[str, int] = {}
    """The length of each stretch of messages that the request left out, by the ID of the first. 0 if the client trims there."""
    resends: bool = False
    """The client sends earlier replies back, so a request without any is about the start of the chat."""
    speaker: str = ""
    """The persona's label in a prompt that is one message."""
    older: list[int] = []
    """Summarizes the messages that were too old to compare. See `older_part.py`."""
    closing: list[int] = []
    """The lines that followed the user's message. See `closings.py`."""
    length: int = 0
    """How many messages the request had."""
    follows: int = 0
    """The stored reply that the request followed. See `concurrent_turns.py`."""
    appended: bool = False
    """The request named its chat, and had none of that chat's replies."""
    instruction: int = 0
    device: int = 0
    """These two identify the system prompt, and the program that sent the request."""


def notes_of(versions: list[Alternative]) -> ClientNotes:
    """Return the notes of the first of these versions that a model has generated."""
    for version in versions:
        if GENERATED_BY in version.metadata:
            try:
                return convert(version.metadata.get(NOTES, {}), ClientNotes)
            except ValidationError:
                break
    return ClientNotes()


class Identity(NamedTuple):
    """Equal for a stored message and the client's exact copy."""

    role: str
    text: str
    tool_calls: tuple[str, ...]


def _spoken(role: str, text: str) -> str:
    return without_reasoning(text) if role == ASSISTANT else text


def identity_of(role: str, text: str, payload: dict[str, Any] | None) -> Identity:
    calls = (payload or {}).get("tool_calls")
    call_ids = [str(call.get("id")) for call in calls if isinstance(call, dict)] if isinstance(calls, list) else []
    return Identity(role, "".join(_spoken(role, text).split()), tuple(call_ids))


class SentMessage(Struct, frozen=True, array_like=True, dict=True):
    role: str
    text: str
    """Without what seems to be the client's own text. Messages are compared by it."""
    payload: dict[str, Any] | None = None
    """The message as it was sent, if it has more than a role and this text."""
    instruction_before: int = 0
    """The key of the system message that directly precedes it, or 0."""
    is_role_guessed: bool = False
    """See `roles.py`."""
    original: str = ""
    is_quoted: bool = True

    @property
    def content(self) -> str:
        """The text as the client sent it, which is what gets stored."""
        return self.original or self.text

    @cached_property
    def traced_text(self) -> str:
        """Return what a trace of this message is made from."""
        return self.text or checksum_as_text(self.payload or {})

    @cached_property
    def line_keys(self) -> set[int]:
        return {*map(line_key, self.lines), *map(key_of, self.lines)}

    @cached_property
    def identity(self) -> Identity:
        return identity_of(self.role, self.text, self.payload)

    @cached_property
    def wording(self) -> Wording:
        return Wording(_spoken(self.role, self.text))

    @cached_property
    def lines(self) -> list[str]:
        return lines_of(self.text)

    @cached_property
    def letters(self) -> str:
        """Of all its text, with any label."""
        return letters_of(self.text)

    @property
    def name(self) -> str:
        """The speaker's, in a group."""
        name = (self.payload or {}).get("name")
        return name if isinstance(name, str) else ""


class KeptMessage:
    """A stored message. `text` is its speech, or all that was sent for one that is set aside."""

    def __init__(self, message: StoredMessage, user: str, speech: str | None = None, resent: str = "") -> None:
        self.message = message
        self.payload: dict[str, Any] = {} if message.payload is UNSET else message.payload
        self.role = str(self.payload.get("role", USER if message.author == user else ASSISTANT))
        self.metadata = message.metadata or {}
        self.content = message.content if isinstance(message.content, str) else ""
        self.speech = quoting.speech_of(self.content, self.metadata) if speech is None else speech
        self.text = self.speech or self.content or resent or forgetting.hidden_text(self.payload or {"content": message.content})
        self.traces = forgetting.held_by(message, forgetting.FORGOTTEN)
        self.is_set_aside = bool(self.text or self.traces or DELETED in self.payload) and not self.speech
        self.is_deleted = self.is_set_aside and DELETED in self.payload
        self.identity = identity_of(self.role, self.text, self.payload)
        self.wording = Wording(_spoken(self.role, self.text))
        self.versions = {self._identity_of(one): one.id for one in message.alternatives or () if one.id != message.selected_id}
        """The IDs of those that are not selected."""
        self.is_generated = any(GENERATED_BY in one.metadata for one in message.versions())
        self._user = user
        self._replaced: Identity | None = None
        """The client's copy of a text that a backend has replaced. The message is then compared as that text."""

    def _identity_of(self, version: Alternative) -> Identity:
        text = version.content if isinstance(version.content, str) else ""
        return identity_of(self.role, quoting.speech_of(text, version.metadata) or text, version.payload or None)

    def with_speech(self, speech: str) -> KeptMessage:
        return KeptMessage(self.message, self._user, speech)

    def with_resent_text(self, transcript: list[SentMessage], newest: int, history: list[KeptMessage]) -> KeptMessage:
        """Lend a forgotten or edited message the text of the client's copy, so that it keeps its place."""
        if self.text or not self.traces:
            return self._as_before_edits(transcript, newest, history)
        sent = self._copy_in(transcript, newest, history, self.traces)
        return self if sent is None else KeptMessage(self.message, self._user, resent=sent.text)

    def _as_before_edits(self, transcript: list[SentMessage], newest: int, history: list[KeptMessage]) -> KeptMessage:
        """Only comparisons use the client's copy. Whatever is stored comes from `text` and `content`, which stay as edited."""
        edited = [one for one in self.message.versions() if forgetting.EDITED in one.metadata]
        if not edited or any(map(self.has, transcript)):
            return self
        for version in edited:
            traces = forgetting.read(version.metadata, forgetting.EDITED)
            sent = self._copy_in(transcript, newest, history, traces)
            if sent is None:
                continue
            lent = copy(self)
            if version.id == self.message.selected_id:
                lent.identity = lent._replaced = sent.identity
                lent.wording = sent.wording
            else:
                lent.versions = {**self.versions, sent.identity: version.id}
            return lent
        return self

    def _copy_in(
        self, transcript: list[SentMessage], newest: int, history: list[KeptMessage], traces: list[forgetting.Trace]
    ) -> SentMessage | None:
        """Return the exact copy of a removed text, or else a resent message that has most of it."""
        for sent in transcript:
            if sent.role == self.role and forgetting.is_copy(sent.text, traces, exactly=True):
                return sent
        common = stored_sentences(history, self.role)
        for sent in transcript[:newest]:
            if sent.role == self.role and forgetting.is_copy(sent.text, traces, common=common):
                return sent
        return None

    def is_replaced_text(self, sent: SentMessage) -> bool:
        return sent.identity == self._replaced

    @cached_property
    def sentence_keys(self) -> list[int]:
        return forgetting.sentence_keys(self.content)

    @cached_property
    def lines(self) -> list[str]:
        return lines_of(self.text)

    @cached_property
    def wordings(self) -> dict[str, Wording]:
        """The wording of each version, by its ID."""
        texts = {one.id: one.content for one in self.message.versions() if isinstance(one.content, str)}
        wordings = {version: Wording(_spoken(self.role, text)) for version, text in texts.items()}
        return wordings | {self.message.selected_id: self.wording}

    @cached_property
    def notes(self) -> ClientNotes:
        """A user's edit of a reply has none, so any version's will do."""
        return notes_of([self.message.shown(), *reversed(self.message.versions())])

    def shows(self, sent: SentMessage) -> bool:
        """Whether this is the client's copy of the selected version. After a stop, the client may lack the last tokens."""
        is_verbatim = sent.role == self.role and sent.content == self.content != self.text
        if sent.identity == self.identity or (is_verbatim and self.content):
            return True
        if self.message.status is UNSET or sent.role != self.role or sent.identity in self.versions:
            return False
        return self.identity.text.startswith(sent.identity.text) and sent.identity.tool_calls in ((), self.identity.tool_calls)

    def has(self, sent: SentMessage) -> bool:
        has_text = sent.identity in self.versions or self.shows(sent)
        if not has_text:
            return False
        if self.is_replaced_text(sent):
            return True
        if self.traces and (sent.text or forgetting.is_copy(sent.traced_text, self.traces)):
            return True
        return not is_other_message(sent.payload or {}, self.payload)


def stored_sentences(history: list[KeptMessage], role: str) -> set[int]:
    """Return the keys of the sentences that one side's messages still have."""
    return {key for kept in history if kept.role == role for key in kept.sentence_keys}


def deleted_traces_in(history: list[KeptMessage]) -> list[forgetting.Trace]:
    """Return the traces of the messages that a backend has deleted."""
    return [trace for kept in history for trace in forgetting.held_by(kept.message, forgetting.DELETED)]


def newest_start(transcript: list[SentMessage]) -> int:
    """Where the messages after the last reply begin."""
    start = len(transcript)
    while start and transcript[start - 1].role != ASSISTANT:
        start -= 1
    return start


def latest_notes(history: list[KeptMessage]) -> ClientNotes:
    return next((kept.notes for kept in reversed(history) if kept.is_generated), ClientNotes())
