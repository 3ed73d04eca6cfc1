"""Restores the messages that a client has joined to make roles alternate, or split for display."""

from itertools import groupby, pairwise
from typing import Final

from msgspec.structs import replace

from agent.roleplay.chat.transcripts.messages import ASSISTANT, KeptMessage, SentMessage, newest_start
from agent.roleplay.chat.transcripts.wording import Wording, without_label

START_LENGTH: Final = 200
"""Of a paragraph, within which its first sentence is looked for."""
PARAGRAPHS_MAX: Final = 64
GUESSED_BREAKS_MAX: Final = 8
WHOLE_SHARE: Final = 0.75
"""The client may have trimmed the earlier message."""


def _start_of(text: str) -> str:
    return next(iter(Wording(text.strip()[:START_LENGTH].partition("\n\n")[0]).sentences), "")


def possible_parts(text: str) -> list[str]:
    """The texts on both sides of each of the first paragraph breaks, by which the index can find a joined message's chat."""
    paragraphs = text.split("\n\n", GUESSED_BREAKS_MAX)
    parts = []
    for place in range(1, len(paragraphs)):
        parts.append("\n\n".join(paragraphs[:place]))
        parts.append(without_label("\n\n".join(paragraphs[place:])))
    return parts


def rejoin(transcript: list[SentMessage], history: list[KeptMessage]) -> list[SentMessage]:
    """Join the pieces of each reply that the client shows as several messages."""
    replies = {kept.identity.text: kept for kept in history if kept.is_generated and kept.text}
    joined = []
    for role, run in groupby(transcript, key=lambda sent: sent.role):
        pieces = list(run)
        is_split = role == ASSISTANT and pieces[0].identity.text not in replies and all(sent.text for sent in pieces)
        reply = replies.get("".join(sent.identity.text for sent in pieces)) if is_split else None
        joined += [replace(pieces[0], text=reply.text, original="")] if reply else pieces
    return joined


def separate(transcript: list[SentMessage], start: int, history: list[KeptMessage]) -> list[SentMessage]:
    """A message from `start` on is cut before each paragraph that begins a stored message, if an earlier paragraph begins another."""
    stored = {text for kept in history for text in (kept.identity.text, kept.content)}
    suspects = {index for index in range(start, newest_start(transcript)) if "\n\n" in transcript[index].text}
    suspects = {index for index in suspects if stored.isdisjoint((transcript[index].identity.text, transcript[index].content))}
    if not suspects:
        return transcript
    starts: dict[tuple[str, str], KeptMessage] = {}
    for kept in history:
        for wording in kept.wordings.values():
            starts[kept.role, _start_of(wording.text)] = kept
    shown = [kept for kept in history if not kept.is_set_aside]
    next_replies = {first: second for first, second in pairwise(shown) if first.role == ASSISTANT and second.is_generated}
    parts = {index: _parts(transcript[index], starts, next_replies) for index in suspects}
    return [part for index, sent in enumerate(transcript) for part in parts.get(index, [sent])]


def _parts(
    sent: SentMessage, starts: dict[tuple[str, str], KeptMessage], next_replies: dict[KeptMessage, KeptMessage]
) -> list[SentMessage]:
    parts: list[list[str]] = [[]]
    current: KeptMessage | None = None
    for paragraph in sent.text.split("\n\n", PARAGRAPHS_MAX):
        start = _start_of(paragraph)
        begun = starts.get((sent.role, start)) if start else None
        if begun is None and current in next_replies and _begins_like(paragraph, next_replies[current]):
            begun = next_replies[current]
        if begun is not None and current is not None and start not in current.wording.sentence_set and _is_whole(parts[-1], current):
            parts.append([])
            current = begun
        current = current or begun
        parts[-1].append(paragraph)
    if len(parts) == 1:
        return [sent]
    return [replace(sent, text="\n\n".join(parts[0]), original=""), *(SentMessage(sent.role, "\n\n".join(part)) for part in parts[1:])]


def _begins_like(paragraph: str, kept: KeptMessage) -> bool:
    """The user may have corrected the first sentence of a reply that follows another, or the greeting."""
    return Wording(paragraph).resembles(Wording(kept.wording.text.strip().partition("\n\n")[0]))


def _is_whole(paragraphs: list[str], kept: KeptMessage) -> bool:
    sent = Wording("\n\n".join(paragraphs))
    return any(stored.letters_in(sent) >= WHOLE_SHARE * len(stored.letters) for stored in kept.wordings.values())
