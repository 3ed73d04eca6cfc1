"""Tells the text that a client puts around a chat from what was said in it.

A client resends speech in its place. Its own text moves with the end of the prompt, or stands before the start of every chat.
"""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import groupby, takewhile
from typing import Final

from msgspec.structs import replace

from agent.chat.transcripts.matching import Match
from agent.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage, newest_start
from agent.chat.transcripts.wording import DISTINCTIVE_LETTERS, LABEL, letters_of, line_key, without_label

EXAMPLES_MAX: Final = 100
"""A longer opening is taken for a chat that began before the agent saw it."""
TURN_MESSAGES_MAX: Final = 6
_PLACEHOLDERS: Final = ("", ".", "...", "Let's get started.")
_FENCED_DOCUMENTS: Final = re.compile(r"^Attached (?:document|file)[^\n:]{0,20}:\s*```", re.IGNORECASE | re.MULTILINE)
_DOCUMENT_TAGS: Final = "context|sources?|documents?|files?|files_info|attached_files|attachments?|knowledge\\w*"
_DOCUMENT_START: Final = re.compile(rf"^[ \t]*<({_DOCUMENT_TAGS})(?: [^<>\n]*)?>", re.MULTILINE)
_DOCUMENT_MENTION: Final = re.compile(rf"<(?:{_DOCUMENT_TAGS})\b|^#+ ", re.MULTILINE)
_QUERY: Final = re.compile(r"<(user_query|query|question)>")
_COMMENT_LINE: Final = re.compile(r"^<!--[^\n]*-->$", re.MULTILINE)


# -- what one request shows by itself


def without_documents(text: str) -> str:
    """A user's message without the documents that the client has attached, and the template around them."""
    if (fenced := _FENCED_DOCUMENTS.search(text)) and (end := text.rfind("```")) >= fenced.end():
        return (text[: fenced.start()] + text[end + len("```") :]).strip() or text
    start = _DOCUMENT_START.search(text)
    if start is None:
        return text
    closing = f"</{start[1]}>"
    end = text.rfind(closing)
    if end < start.end():
        return text
    before, after = text[: start.start()], text[end + len(closing) :]
    if query := _QUERY.search(after):
        question, _, rest = after[query.end() :].partition(f"</{query[1]}>")
        return rest.strip() or question.strip()  # the template may precede the message, which it also quotes
    own = [after] if _DOCUMENT_MENTION.search(before) and after.strip() else [before, after]
    return _COMMENT_LINE.sub("", "\n".join(own)).strip() or text


def without_opening(transcript: list[SentMessage]) -> list[SentMessage]:
    """Leaves out the examples and the placeholder turns that precede a chat."""
    spoken = [message for message in transcript if not message.name.startswith("example_")]
    spoken = spoken[_examples_end(spoken) :]
    return spoken[len(_placeholders(spoken)) :]


def placeholder_keys(transcript: list[SentMessage]) -> list[int]:
    """A deep note looks like a placeholder while the chat is short, and is known by these keys when it moves."""
    return [line_key(line) for message in _placeholders(transcript) for line in message.lines if letters_of(line)]


def _placeholders(transcript: list[SentMessage]) -> list[SentMessage]:
    return list(takewhile(_is_placeholder, transcript[: newest_start(transcript)]))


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


def known_opening(transcript: list[SentMessage], stripped: list[SentMessage]) -> int:
    """How many messages open a new chat, judging by a single one before the greeting that has lost lines of known scaffolding."""
    opening = stripped[: max(newest_start(stripped) - 1, 0)]
    is_single = len(opening) == 1 and opening[0].role == USER
    return 1 if is_single and all(message.text != opening[0].text for message in transcript) else 0


def _is_opening(messages: Sequence[SentMessage | KeptMessage]) -> bool:
    if len(messages) == 1:
        return messages[0].role == USER
    return 1 < len(messages) <= EXAMPLES_MAX and messages[-1].role == ASSISTANT


# -- what two requests show


def is_before_greeting(history: list[KeptMessage], place: int) -> bool:
    """Whether a message of a whole chat is in the user's role, and precedes a first reply that no model has written here."""
    greeting = next((index for index, kept in enumerate(history[: TURN_MESSAGES_MAX + 1]) if kept.role != USER), -1)
    return place < greeting and not history[greeting].is_generated


def without_lines(text: str, keys: Collection[int]) -> str:
    kept = [line for line in text.split("\n") if not line.strip() or line_key(line.strip()) not in keys]
    return re.sub(r"\n{3,}", "\n\n", "\n".join(kept)).strip()


def strip(transcript: list[SentMessage], known: Collection[int], *, keep_original: bool = False) -> list[SentMessage]:
    """Removes the known lines. A client adds each of them once, so one that occurs twice is speech."""
    if not known:
        return transcript
    counts = Counter(line_key(line) for message in transcript for line in set(message.lines))
    keys = {key for key in known if counts[key] == 1}
    newest = newest_start(transcript)
    stripped: list[SentMessage] = []
    index = 0
    for role, group in groupby(transcript, lambda message: message.role):
        run = list(group)
        index += len(run)
        rest = [one for message in run for one in _stripped(message, keys, keep_original=keep_original)]
        was_answered = role == USER and index <= newest and bool(stripped)
        stripped += run if was_answered and not rest else rest
    return stripped


def _stripped(message: SentMessage, keys: set[int], *, keep_original: bool) -> list[SentMessage]:
    if message.role not in (USER, ASSISTANT) or keys.isdisjoint(map(line_key, message.lines)):
        return [message]
    text = without_lines(message.text, keys)
    if not text and message.payload is None:
        return []
    original = {"role": message.role, "content": message.text} if keep_original else None
    return [replace(message, text=text, payload=message.payload or original)]


def moved_lines(
    transcript: list[SentMessage], history: list[KeptMessage], matches: list[Match], known: Collection[int], *, follows_end: bool
) -> dict[int, set[int]]:
    """The keys of the stored lines that the client has taken from their place and put later, by the place of their message.

    A turn never loses all its text this way, since a user may well say the same again. `follows_end`: no stored message is abandoned.
    """
    candidates = _missing_lines(transcript, history, matches)
    if follows_end and not any(history[match.kept].is_generated for match in matches):
        candidates |= _last_question(history, matches)
    candidates = {place: lines for place, lines in candidates.items() if lines and not history[place].is_set_aside}
    if not candidates:
        return {}
    elsewhere = _unexplained_lines(transcript, history, matches)
    moved: dict[int, set[int]] = {}
    for place, lines in candidates.items():
        own_index = max((match.sent for match in matches if match.kept <= place), default=-1)
        found = {key for key in map(line_key, lines) if elsewhere.get(key, -1) > own_index or key in known}
        if found:
            moved[place] = found
    return {place: keys for place, keys in moved.items() if _leaves_speech(history, moved, place)}


def _missing_lines(transcript: list[SentMessage], history: list[KeptMessage], matches: list[Match]) -> dict[int, list[str]]:
    """By the place of their message."""
    first_reply = next((place for place, kept in enumerate(history[:TURN_MESSAGES_MAX]) if kept.is_generated), 0)
    first_match = matches[0].kept if matches else 0
    missing = {place: history[place].lines for place in range(min(first_reply, first_match))}  # a deep note is first seen at the start
    previous: Match | None = None
    for match in matches:
        if transcript[match.sent].identity != history[match.kept].identity and not history[match.kept].is_generated:
            missing[match.kept] = _absent(history[match.kept], transcript[match.sent : match.sent + 1])
        first_sent = max(match.sent - TURN_MESSAGES_MAX, 0 if previous is None else previous.sent)
        first_kept = _after_last_reply(history, match.kept) if previous is None else previous.kept + 1
        for place in range(first_kept, match.kept):
            if not history[place].is_generated:
                missing[place] = _absent(history[place], transcript[first_sent : match.sent + 1])
        previous = match
    if previous is not None and previous.sent + 1 < newest_start(transcript):  # a reply has come back that cannot be recognized
        unanswered = takewhile(lambda place: history[place].role == USER, range(previous.kept + 1, len(history)))
        missing |= {place: _absent(history[place], transcript[previous.sent : newest_start(transcript)]) for place in unanswered}
    return missing


def _after_last_reply(history: list[KeptMessage], end: int) -> int:
    """The start of the messages that arrived since the last generated reply before this place, as far as one turn has them."""
    start = end
    while start and end - start < TURN_MESSAGES_MAX and not history[start - 1].is_generated:
        start -= 1
    return start


def _last_question(history: list[KeptMessage], matches: list[Match]) -> dict[int, list[str]]:
    """For a client that resends nothing, so that only a repetition reveals its instruction."""
    reply = len(history) - 1
    if reply < 0 or not history[reply].is_generated:
        return {}
    matched = {match.kept for match in matches}
    return {place: history[place].lines for place in range(_after_last_reply(history, reply), reply) if place not in matched}


def _absent(kept: KeptMessage, sent: list[SentMessage]) -> list[str]:
    present = "".join(message.letters for message in sent)
    lines = {line for message in sent for line in message.lines}
    return [line for line in kept.lines if line not in lines and not (letters_of(line) and letters_of(line) in present)]


def _unexplained_lines(transcript: list[SentMessage], history: list[KeptMessage], matches: list[Match]) -> dict[int, int]:
    """The keys of the lines that are no copy of a stored message, with the index of the last message that has them."""
    counterparts = {match.sent: history[match.kept] for match in matches}
    lines: dict[int, int] = {}
    for index, message in enumerate(transcript):
        kept = counterparts.get(index)
        if kept is None or kept.identity != message.identity:
            extra = set(message.lines).difference(() if kept is None else kept.lines)
            lines.update({line_key(spelling): index for line in extra for spelling in (line, without_label(line))})
    return lines


def _leaves_speech(history: list[KeptMessage], moved: dict[int, set[int]], place: int) -> bool:
    """Whether the run of messages around this one keeps some text, and loses more than a stock phrase."""
    role = history[place].role
    start = end = place
    while start and history[start - 1].role == role:
        start -= 1
    while end < len(history) and history[end].role == role:
        end += 1
    lines = [(line, line_key(line) in moved.get(index, ())) for index in range(start, end) for line in history[index].lines]
    moved_length = sum(len(line) for line, has_moved in lines if has_moved)
    is_opening = start == 0 and end < len(history) and not history[end].is_generated
    has_rest = is_opening or not all(has_moved for _, has_moved in lines)
    return has_rest and moved_length >= DISTINCTIVE_LETTERS // 2
