"""Finds out who has said what in a prompt whose roles do not tell.

Some clients mark each turn in its text, send them all in one role, and may then join them. The marks separate the turns again.
If the marks do not tell the speakers apart, the stored chat does, and the remaining turns alternate back from the user's newest.
"""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agent.roleplay.chat.conversations.payloads import text_of
from agent.roleplay.chat.transcripts import matching
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS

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
    """Corrects the roles from `start` on. Unless replies come in their own role, any tags may hold one."""
    replies = {kept.identity for kept in history if kept.is_generated}
    has_roles = len(messages) == 1 or any(sent.identity in replies for sent in messages[start:])
    compared = enumerate(messages[start:], start)
    doubtful = [index for index, sent in compared if sent.is_role_guessed or (_is_tagged(sent) and not has_roles)]
    if not doubtful:
        return messages
    corrected = list(messages)
    places = _stored_places(messages, start, history)
    following = ASSISTANT
    place = 0
    for index in reversed(doubtful):
        sent = messages[index]
        role = _OTHER[following] if sent.is_role_guessed else sent.role
        preceding = next((one for one in reversed(range(place)) if not history[one].is_deleted), -1)
        place = places.get(index, preceding)
        is_corrected = place >= 0 and sent.is_role_guessed and sent.wording.resembles(history[place].wording)
        if (index in places or is_corrected) and history[place].role in _OTHER:
            role = history[place].role
        if role != sent.role:
            corrected[index] = replace(sent, role=role, payload=None)
        if sent.is_role_guessed:
            following = role
    return corrected


def _is_tagged(sent: SentMessage) -> bool:
    return sent.role == USER and sent.text.startswith("<") and "</" in sent.text


def _stored_places(messages: list[SentMessage], start: int, history: list[KeptMessage]) -> dict[int, int]:
    """Return the place of each message's stored copy in either role. The newest may be an echo."""
    newest = messages[-1].wording.letters
    is_echo = len(newest) < DISTINCTIVE_LETTERS // 2 or any(newest in sent.letters for sent in messages[-2:-1])
    end = len(messages) - is_echo
    swapped = [replace(sent, role=_OTHER.get(sent.role, sent.role)) for sent in messages]
    pairs = matching.candidates(messages, start, end, history) + matching.candidates(swapped, start, end, history)
    excerpts = [one for one in pairs if _is_excerpt(one, messages[one.sent], history[one.kept])]
    return {one.sent: one.kept for one in matching.heaviest_chain(excerpts, history)}


def _is_excerpt(pair: matching.Match, sent: SentMessage, kept: KeptMessage) -> bool:
    """Tell whether the client has trimmed the message to half, or the user has cut its end."""
    is_cut = pair.is_distinctive and any(one.letters.startswith(sent.wording.letters) for one in kept.wordings.values())
    return is_cut or kept.has(sent) or pair.letters >= max(len(sent.wording.letters), len(kept.wording.letters) / 2)
