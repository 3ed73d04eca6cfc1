"""Pairs the messages of a transcript with those of a stored chat, in order.

Equal texts are found by their hash, and altered ones by the sentences that they share. Of these candidates, the heaviest chain counts.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from typing import Final

from msgspec import Struct

from agent.roleplay.chat.transcripts.messages import Identity, KeptMessage, SentMessage, identity_of
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS, Wording

EQUALS_MAX: Final = 100
"""How many of the latest stored copies of one text are candidates."""
SIMILAR_MAX: Final = 3
COMMON_SENTENCE_PLACES: Final = 8
"""A sentence that more messages have, such as a status line, identifies none."""
END_MESSAGES: Final = 4
"""This many of the latest messages are compared with each other even if they share no whole sentence."""
SHARE_MIN: Final = 0.5
REPLY_WEIGHT: Final = 3.0
"""A reply that the model has written is the best evidence, since no client can have made it up."""
GAP_COST: Final = 0.6
ABANDONED_COST: Final = 0.001
"""Of equal chains, the one that ends latest counts."""


class Match(Struct, frozen=True, order=True):
    sent: int
    kept: int
    """Indexes into the transcript and the history."""
    share: float = 1.0
    """How much of the shorter text the longer one has."""
    letters: int = 0
    """How much text they have in common."""

    @property
    def is_distinctive(self) -> bool:
        return self.letters >= DISTINCTIVE_LETTERS


def overlap(sent: Wording, kept: Wording) -> tuple[float, int]:
    """A match's `share` and `letters`."""
    shorter, longer = sorted((sent, kept), key=lambda wording: len(wording.letters))
    letters = shorter.letters_in(longer)
    return letters / max(len(shorter.letters), 1), letters


def closest_version(sent: SentMessage, kept: KeptMessage) -> str | None:
    """The ID of a version that fits the client's copy better than the selected one does."""
    if kept.shows(sent):
        return None
    if sent.identity in kept.versions:
        return kept.versions[sent.identity]
    best = overlap(sent.wording, kept.wording)
    closest = None
    for version, wording in kept.wordings.items():
        fit = overlap(sent.wording, wording)
        if fit > best and fit[0] >= SHARE_MIN and fit[1] > best[1]:
            best, closest = fit, version
    return closest


def match(transcript: list[SentMessage], start: int, end: int, history: list[KeptMessage]) -> list[Match]:
    """Pairs the messages between `start` and `end`. An exact copy of the chat's end wins unless a chain is longer."""
    stop = min(end, start + len(history))
    while not all(history[index - stop].shows(transcript[index]) for index in range(start, stop)):
        stop -= 1
    copied = [exact(transcript, index, len(history) - stop + index) for index in range(start, stop)]
    chain = [] if stop == end else heaviest_chain(candidates(transcript, start, end, history), history)
    return max(copied, chain, key=len)


def candidates(transcript: list[SentMessage], start: int, end: int, history: list[KeptMessage]) -> list[Match]:
    """Return the equal and similar pairs, in any order."""
    pairs = _equal(transcript, range(start, end), history)
    equalled = {one.sent for one in pairs if one.is_distinctive}
    others = [index for index in range(start, end) if index not in equalled]
    taken = {one.kept for one in pairs}
    for index, place in _similar_places(transcript, others, end, history, taken):
        if found := _compare(index, transcript[index], place, history[place]):
            pairs.append(found)
    return pairs


def _equal(transcript: list[SentMessage], indexes: range, history: list[KeptMessage]) -> list[Match]:
    places: dict[Identity, list[int]] = defaultdict(list)
    for place, kept in enumerate(history):
        for identity in {kept.identity, identity_of(kept.role, kept.content or kept.text, kept.payload), *kept.versions}:
            places[identity].append(place)
    copies = {index: places.get(transcript[index].identity, []) for index in indexes}
    return [exact(transcript, index, place) for index in indexes for place in copies[index][-EQUALS_MAX:]]


def exact(transcript: list[SentMessage], index: int, place: int) -> Match:
    """Pair a message with its exact copy. A Chinese character counts as two letters."""
    _, text, tool_calls = transcript[index].identity
    letters = max(len(text), 2 * len(text.encode()) // 3)
    return Match(index, place, 1.0, letters + sum(map(len, tool_calls)))


def _similar_places(
    transcript: list[SentMessage], indexes: list[int], end: int, history: list[KeptMessage], taken: set[int]
) -> set[tuple[int, int]]:
    """The pairs that are worth comparing. A stored message with an exact copy is `taken`."""
    free = [place for place in range(len(history)) if place not in taken]
    if not indexes or not free:
        return set()
    places: dict[tuple[str, str], set[int]] = defaultdict(set)
    for place in free:
        for wording in history[place].wordings.values():
            for sentence in wording.sentences:
                places[history[place].role, sentence].add(place)
    latest = [place for place in free if place >= len(history) - 2 * END_MESSAGES]
    pairs: set[tuple[int, int]] = set()
    for index in indexes:
        sent = transcript[index]
        shared: Counter[int] = Counter()
        for sentence in sent.wording.sentence_set:
            having = places.get((sent.role, sentence), ())
            if len(having) <= COMMON_SENTENCE_PLACES:
                shared.update(dict.fromkeys(sorted(having, reverse=True), len(sentence)))
        pairs.update((index, place) for place, _ in shared.most_common(SIMILAR_MAX))
        if index >= end - END_MESSAGES:
            pairs.update((index, place) for place in latest if history[place].role == sent.role)
    return pairs


def _compare(index: int, sent: SentMessage, place: int, kept: KeptMessage) -> Match | None:
    if kept.shows(sent):
        return Match(index, place, 1.0, len(sent.identity.text))
    version = closest_version(sent, kept) or kept.message.selected_id
    share, letters = overlap(sent.wording, kept.wordings[version])
    return Match(index, place, share, letters) if share >= SHARE_MIN else None


def weight(one: Match, history: list[KeptMessage]) -> float:
    certainty = one.share**4 * (1.0 if one.is_distinctive else 0.75)
    return certainty * (REPLY_WEIGHT if history[one.kept].is_generated else 1.0)


class _Chain(Struct, frozen=True):
    weight: float
    last: Match
    before: _Chain | None = None


def heaviest_chain(pairs: list[Match], history: list[KeptMessage]) -> list[Match]:
    """Find the best ordered pairing. A chain extends its neighbour, or else pays for a gap."""
    ending_at: dict[tuple[int, int], _Chain] = {}
    best: list[_Chain] = []  # each ends later in the history than the one before, and is no lighter
    for one in sorted(pairs, key=lambda one: (one.sent, -one.kept)):
        own = weight(one, history)
        chain = _Chain(own, one)
        start = bisect_left(best, one.kept, key=lambda chain: chain.last.kept)
        distant = best[start - 1] if start else None
        if distant is not None and distant.weight > GAP_COST:
            chain = _Chain(distant.weight + own - min(GAP_COST, own * 0.9), one, distant)
        adjacent = ending_at.get((one.sent - 1, one.kept - 1))
        if adjacent is not None and adjacent.weight + own >= chain.weight:
            chain = _Chain(adjacent.weight + own, one, adjacent)
        ending_at[one.sent, one.kept] = chain
        if distant is None or chain.weight >= distant.weight:
            best[start : bisect_left(best, chain.weight, start, key=lambda chain: chain.weight)] = [chain]
    ends = {place: chain.weight + ABANDONED_COST * sum(place) for place, chain in ending_at.items()}
    link = ending_at[max(ends, key=ends.__getitem__)] if ends else None
    matches = []
    while link is not None:
        matches.append(link.last)
        link = link.before
    return matches[::-1]
