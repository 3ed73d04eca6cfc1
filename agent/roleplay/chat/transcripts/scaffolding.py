"""Guesses which text a client has put around a chat, so that recall does not quote it.

A client resends speech in its place. Its own text moves with the end of the prompt, or stands
before the start of every chat.
"""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from agent.roleplay.chat.transcripts.matching import Match
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage, newest_start
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS, LABEL, key_of, letters_of, line_key, without_label

EXAMPLES_MAX: Final = 100
"""A longer opening is taken for a chat that began before the agent saw it."""
TURN_MESSAGES_MAX: Final = 6
_PLACEHOLDERS: Final = ("", ".", "...", "Let's get started.")


# -- what one request shows by itself


def split_opening(transcript: list[SentMessage]) -> tuple[list[SentMessage], list[SentMessage]]:
    """Return what looks like examples and placeholders before a chat, and the chat."""
    spoken = [message for message in transcript if not message.name.startswith("example_")]
    end = _examples_end(spoken)
    end += len(list(takewhile(_is_placeholder, spoken[end : newest_start(spoken)])))
    return spoken[:end], spoken[end:]


def _is_placeholder(message: SentMessage) -> bool:
    """Some models need a user's turn before the greeting, so clients add "." or "[Start a new chat]"."""
    text = message.text.strip()
    is_bracketed = text.startswith("[") and text.endswith("]")
    return message.role == USER and message.payload is None and (text in _PLACEHOLDERS or is_bracketed)


def unlabelled_opening(transcript: list[SentMessage], prefill: str) -> int:
    """1 if a new chat opens with a definition: the client puts a name before what either side says, but not before this message."""
    if len(transcript) < 2 or transcript[0].role != USER or LABEL.match(transcript[0].text):
        return 0
    turns = transcript[1 : max(newest_start(transcript), 1) + 1]
    names_persona = prefill.rstrip().endswith(":") or any(message.role == ASSISTANT for message in turns)
    names_user = any(message.role == USER for message in turns)
    return int(names_persona and names_user and all(LABEL.match(message.text) for message in turns))


def _examples_end(transcript: list[SentMessage]) -> int:
    """A system message ends the examples if it also precedes them, or if it stands between them and the greeting of a new chat."""
    first_marker = transcript[0].instruction_before if transcript else 0
    for index in range(min(len(transcript) - 1, EXAMPLES_MAX), 0, -1):
        message = transcript[index]
        if not message.instruction_before:
            continue
        is_greeting = message.role == transcript[index - 1].role == ASSISTANT and newest_start(transcript) == index + 1
        if is_greeting or message.instruction_before == first_marker:
            return index
    return 0


# -- what two chats show


def shared_opening(transcript: list[SentMessage], other: list[KeptMessage]) -> tuple[int, list[int]]:
    """How many messages of a new chat are an opening that another chat has too, and the places of those in the other chat.

    A chat that began before the agent saw it also has messages before its first generated reply, so only two shapes count: a single
    turn of the user before the greeting, and a dialogue whose last reply is followed by the greeting.
    """
    first_reply = next((place for place, kept in enumerate(other) if kept.is_generated), 0)
    greeting = max((place for place in range(first_reply) if other[place].role == ASSISTANT), default=0)
    sent_greeting = newest_start(transcript) - 1
    if not (_is_opening(other[:greeting]) and _is_opening(transcript[: max(sent_greeting, 0)])):
        return 0, []
    texts = {kept.identity for kept in other[: greeting + 1]}
    shared = [message for message in transcript[: sent_greeting + 1] if message.identity in texts]
    if not any(message.role == USER or len(message.identity.text) >= DISTINCTIVE_LETTERS // 2 for message in shared):
        return 0, []
    return sent_greeting, list(range(greeting))


def _is_opening(messages: Sequence[SentMessage | KeptMessage]) -> bool:
    if len(messages) == 1:
        return messages[0].role == USER
    return 1 < len(messages) <= EXAMPLES_MAX and messages[-1].role == ASSISTANT


# -- what two requests show


def is_before_greeting(history: list[KeptMessage], place: int) -> bool:
    """Whether a message of a whole chat is in the user's role, and precedes a first reply that no model has written here."""
    greeting = next((index for index, kept in enumerate(history[: TURN_MESSAGES_MAX + 1]) if kept.role != USER), -1)
    return place < greeting and not history[greeting].is_generated


def _is_among(line: str, keys: Collection[int]) -> bool:
    return line_key(line) in keys or key_of(line) in keys


def without_lines(text: str, keys: Collection[int]) -> str:
    kept = [line for line in text.split("\n") if not line.strip() or not _is_among(line.strip(), keys)]
    return re.sub(r"\n{3,}", "\n\n", "\n".join(kept)).strip()


def strip(
    transcript: list[SentMessage], known: Collection[int], history: list[KeptMessage], *, has_nudge: bool = False
) -> list[SentMessage]:
    """Take the known lines out of each message's speech. A line that occurs twice is speech.

    A new message of only such lines is left out if the client has withdrawn the same one before.
    """
    if not known:
        return transcript
    counts = Counter(key for sent in transcript for key in sent.line_keys)
    keys = {key for key in known if counts[key] == 1}
    spoken = {kept.content for place, kept in enumerate(history) if kept.speech and (place or kept.speech == kept.content)}
    withdrawn = {line_key(kept.text) for kept in history if not kept.content}
    newest = newest_start(transcript)
    stripped = []
    for index, sent in enumerate(transcript):
        is_resent = index < newest and bool(history)
        has_known = sent.role in (USER, ASSISTANT) and not keys.isdisjoint(sent.line_keys)
        if not has_known or (is_resent and sent.content in spoken):
            stripped.append(sent)
        elif speech := without_lines(sent.text, keys):
            stripped.append(replace(sent, text=speech, original=sent.content))
        elif sent.payload or not (is_resent or has_nudge or line_key(sent.text) in withdrawn):
            stripped.append(replace(sent, is_quoted=False))
    return stripped


def moved_lines(
    transcript: list[SentMessage], history: list[KeptMessage], matches: list[Match], known: Collection[int]
) -> dict[int, set[int]]:
    """Return the keys of the stored lines that now stand later, by the place of their message.

    A turn never loses all its text this way, since a user may well say the same again.
    """
    missing = _missing_lines(transcript, history, matches)
    if not any(missing.values()):
        return {}
    elsewhere = _unexplained_lines(transcript, history, matches)
    moved: dict[int, set[int]] = {}
    for place, lines in missing.items():
        own_index = max((match.sent for match in matches if match.kept <= place), default=-1)
        key = line_key if own_index >= 0 else key_of  # numbers count in a line that was not resent
        found = [line for line in lines if elsewhere.get(key(line), -1) > own_index or key(line) in known]
        if found:
            moved[place] = set(map(key, found))
    return {place: keys for place, keys in moved.items() if _leaves_speech(history, moved, place)}


def _missing_lines(transcript: list[SentMessage], history: list[KeptMessage], matches: list[Match]) -> dict[int, list[str]]:
    """Return the stored lines that the transcript lacks in their place, by their message's place."""
    first_reply = next((place for place, kept in enumerate(history[:TURN_MESSAGES_MAX]) if kept.is_generated), 0)
    copies = dict.fromkeys(range(first_reply), transcript[:0])  # a deep note is first seen there
    bounds = list(matches)
    last_reply = newest_start(transcript) - 1
    if history and not any(one.sent >= last_reply and history[one.kept].is_generated for one in matches):
        bounds.append(Match(last_reply, len(history) - 1))  # it is not resent, or unrecognizable
    previous: Match | None = None
    for match in bounds:
        first_sent = max(match.sent - TURN_MESSAGES_MAX, 0 if previous is None else previous.sent)
        first_kept = _after_last_reply(history, match.kept) if previous is None else previous.kept + 1
        copies |= dict.fromkeys(range(first_kept, match.kept), transcript[first_sent : match.sent + 1])
        copies[match.kept] = transcript[match.sent : match.sent + 1]
        previous = match
    end = bounds[-1].kept if bounds else -1
    return {place: _absent(history[place], sent) for place, sent in copies.items() if place <= end}


def _after_last_reply(history: list[KeptMessage], end: int) -> int:
    """The start of the messages that arrived since the last generated reply before this place, as far as one turn has them."""
    start = end
    while start and end - start < TURN_MESSAGES_MAX and not history[start - 1].is_generated:
        start -= 1
    return start


def _absent(kept: KeptMessage, sent: list[SentMessage]) -> list[str]:
    if kept.is_generated or kept.is_set_aside or any(map(kept.shows, sent)):
        return []
    present = "".join(message.letters for message in sent)
    keys = {line_key(line) for message in sent for line in message.lines}
    changed = [line for line in kept.lines if line_key(line) not in keys]
    return [line for line in changed if not (letters_of(line) and letters_of(line) in present)]


def _unexplained_lines(transcript: list[SentMessage], history: list[KeptMessage], matches: list[Match]) -> dict[int, int]:
    """The keys of the lines that are no copy of a stored message, with the index of the last message that has them."""
    counterparts = {match.sent: history[match.kept] for match in matches}
    lines: dict[int, int] = {}
    start = max(matches[0].sent - TURN_MESSAGES_MAX, 0) if matches else 0
    for index, message in enumerate(transcript[start:], start):
        kept = counterparts.get(index)
        if kept is None or kept.identity != message.identity:
            extra = set(message.lines).difference(() if kept is None else kept.lines)
            for line in (*extra, *map(without_label, extra)):
                lines[line_key(line)] = lines[key_of(line)] = index
    return lines


def _leaves_speech(history: list[KeptMessage], moved: dict[int, set[int]], place: int) -> bool:
    """Whether the run of messages around this one keeps some text, and loses more than a stock phrase."""
    role = history[place].role
    start = end = place
    while start and history[start - 1].role == role:
        start -= 1
    while end < len(history) and history[end].role == role:
        end += 1
    lines = [(line, _is_among(line, moved.get(index, ()))) for index in range(start, end) for line in history[index].lines]
    moved_length = sum(len(line) for line, has_moved in lines if has_moved)
    is_opening = start == 0 and end < len(history) and not history[end].is_generated
    has_rest = is_opening or not all(has_moved for _, has_moved in lines)
    return has_rest and moved_length >= DISTINCTIVE_LETTERS // 2
