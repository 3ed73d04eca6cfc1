"""Finds out who has said what in a prompt whose roles do not tell.

Some clients mark each turn in its text, send them all in one role, and may then join them. The marks separate the turns again.
If the marks do not tell the speakers apart, the stored chat does, and the remaining turns alternate back from the user's newest.
"""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agent.chat.conversations.payloads import text_of
from agent.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage
from agent.chat.transcripts.wording import DISTINCTIVE_LETTERS

SYSTEM: Final = "system"
INSTRUCTION_ROLES: Final = (SYSTEM, "developer")
SYSTEM_LABEL: Final = "system: "
"""Marks a system message for a model that has no such role."""
USER_IN_GROUP: Final = "Unknown Character"
"""RisuAI's name for the user in a group. Elsewhere it gives both sides the character's name."""
_MARK: Final = "'s Message>\n"
_TURN_START: Final = re.compile(rf"^(?:{SYSTEM_LABEL})?<([^</>\n][^<>\n]{{0,80}}){_MARK}", re.MULTILINE)
_ROLE_LABEL: Final = re.compile(rf"^({USER}|{ASSISTANT}): ", re.MULTILINE)
_OTHER: Final = {USER: ASSISTANT, ASSISTANT: USER}


class Part(NamedTuple):
    """A message of a prompt, or one of the turns in it."""

    role: str
    text: str
    payload: dict[str, Any] | None = None
    """Of a whole message."""
    speaker: str = ""
    """The name in a turn's mark."""
    is_role_guessed: bool = False


def may_hold_question(payload: dict[str, Any]) -> bool:
    """Whether the user's words can be in this message."""
    if payload["role"] == USER:
        return True
    message = _with_labelled_role(Part(payload["role"], text_of(payload)))
    return message.role == USER or (_MARK in message.text and any(part.speaker for part in _split(message)))


def parts_of(payloads: list[dict[str, Any]]) -> list[Part]:
    messages = [Part(payload["role"], text_of(payload), payload) for payload in payloads]
    if all(message.role != USER for message in messages):
        messages = list(map(_with_labelled_role, messages))
    if any(_MARK in message.text for message in messages):
        parts = [part for message in messages for part in _split(message)]
        if any(part.speaker for part in parts):
            return _with_likely_roles(list(map(_with_system_role, parts)))
    last_reply = max((place for place, part in enumerate(messages) if part.role == ASSISTANT), default=0)
    return [*map(_with_system_role, messages[:last_reply]), *messages[last_reply:]]


def _with_system_role(part: Part) -> Part:
    return part._replace(role=SYSTEM) if part.text.startswith(SYSTEM_LABEL) else part


def _with_labelled_role(message: Part) -> Part:
    """A system message such as "user: Hello" is a turn. One with several labels is a pasted chat."""
    label = _ROLE_LABEL.match(message.text)
    if message.role != SYSTEM or label is None or _ROLE_LABEL.search(message.text, label.end()):
        return message
    return Part(label[1], message.text[label.end() :])


def _split(message: Part) -> Iterator[Part]:
    """The marked turns, and the text around them in the message's own role."""
    text = message.text
    place = 0
    while message.role in (USER, ASSISTANT, *INSTRUCTION_ROLES) and (start := _TURN_START.search(text, place)):
        end_mark = f"\n</{start[1]}{_MARK}".rstrip()
        end = text.find(end_mark, start.end())
        if end < 0:
            break
        following = _TURN_START.search(text, end)
        end = text.rfind(end_mark, end, following.start() if following else None)  # a model may copy the marks into its reply
        if before := text[place : start.start()].strip():
            yield Part(message.role, before)
        yield Part(message.role, text[start.end() : end], speaker=start[1])
        place = end + len(end_mark)
    if not place:
        yield message
    elif rest := text[place:].lstrip():
        yield Part(message.role, rest)


def _with_likely_roles(parts: list[Part]) -> list[Part]:
    is_group = any(part.speaker == USER_IN_GROUP for part in parts)
    marked = [place for place, part in enumerate(parts) if part.speaker]
    assigned = list(parts)
    for distance, place in enumerate(reversed(marked)):
        is_users = parts[place].speaker == USER_IN_GROUP if is_group else distance % 2 == 0
        assigned[place] = parts[place]._replace(role=USER if is_users else ASSISTANT, is_role_guessed=not is_group)
    return assigned


def with_stored_roles(messages: list[SentMessage], start: int, history: list[KeptMessage]) -> list[SentMessage]:
    """Corrects the roles from `start` on. A message in other tags than the known marks may also be a reply in the user's role."""
    doubtful = [index for index in range(start, len(messages)) if _is_doubtful(messages[index])]
    if not doubtful:
        return messages
    corrected = list(messages)
    stored = _StoredTexts(history)
    following = ASSISTANT
    for index in reversed(doubtful):
        sent = messages[index]
        likely = _OTHER[following] if sent.is_role_guessed else sent.role
        may_be_echo = index == doubtful[-1] and len(sent.wording.letters) < DISTINCTIVE_LETTERS // 2
        is_quote = index > 0 and sent.wording.letters in messages[index - 1].wording.letters
        role = likely if may_be_echo else stored.role_of(sent, likely, may_be_cut=not is_quote)
        if role != sent.role:
            corrected[index] = replace(sent, role=role, payload=None)
        if sent.is_role_guessed:
            following = role
    return corrected


def _is_doubtful(sent: SentMessage) -> bool:
    return sent.is_role_guessed or (sent.role == USER and sent.text.startswith("<") and "</" in sent.text)


class _StoredTexts:
    """Follows a transcript backwards through the stored chat, whatever its roles."""

    def __init__(self, history: list[KeptMessage]) -> None:
        self._history = history
        self._place = 0
        """Of the stored copy of the message that was looked up last."""
        self._texts: dict[tuple[str, str], tuple[int, str]] = {}
        """The place and letters of a message, by its role and by all its letters or one sentence."""
        for place, kept in enumerate(history):
            for wording in (*kept.version_wordings.values(), kept.wording):
                for text in (wording.letters, *wording.sentences):
                    self._texts[kept.role, text] = place, wording.letters

    def role_of(self, sent: SentMessage, likely: str, *, may_be_cut: bool) -> str:
        """That of its stored copy, or of the message in its place if the user has corrected that."""
        for role in (likely, _OTHER[likely]):
            if (place := self._find(sent, role, may_be_cut=may_be_cut)) is not None:
                self._place = place
                return role
        expected = next((place for place in reversed(range(self._place)) if not self._history[place].is_deleted), None)
        if expected is None or not sent.is_role_guessed:
            return likely
        self._place = expected
        kept = self._history[expected]
        return kept.role if kept.role in _OTHER and sent.wording.resembles(kept.wording) else likely

    def _find(self, sent: SentMessage, role: str, *, may_be_cut: bool) -> int | None:
        """The client may have trimmed the message to half, and the user may have cut it down to its start."""
        letters = sent.wording.letters
        longest_sentence = max(sent.wording.sentences, key=len, default="")
        place, stored = self._texts.get((role, letters)) or self._texts.get((role, longest_sentence), (0, ""))
        is_trimmed = letters in stored and 2 * len(letters) >= len(stored)
        is_cut = may_be_cut and len(letters) >= DISTINCTIVE_LETTERS and stored.startswith(letters)
        return place if stored and (is_trimmed or is_cut) else None
