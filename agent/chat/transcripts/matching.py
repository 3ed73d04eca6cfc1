"""Pairs the messages of a transcript with those of a stored chat, in order.

Equal texts are found by their hash, and altered ones by the sentences that they share. Of these candidates, the heaviest chain counts.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from agent.chat.transcripts.messages import Identity, KeptMessage, SentMessage
from agent.chat.transcripts.wording import DISTINCTIVE_LETTERS, Wording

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
    for version, wording in kept.version_wordings.items():
        fit = overlap(sent.wording, wording)
        if fit > best and fit[0] >= SHARE_MIN and fit[1] > best[1]:
            best, closest = fit, version
    return closest


def match(transcript: list[SentMessage], start: int, end: int, history: list[KeptMessage]) -> list[Match]:
    """Pairs the messages between `start` and `end`."""
    candidates = _equal(transcript, range(start, end), history)
    equalled = {one.sent for one in candidates if one.is_distinctive}
    others = [index for index in range(start, end) if index not in equalled]
    known = {(one.sent, one.kept) for one in candidates}
    taken = {one.kept for one in candidates}
    for index, place in _similar_places(transcript, others, end, history, taken) - known:
        if found := _compare(index, transcript[index], place, history[place]):
            candidates.append(found)
    return _heaviest_chain(sorted(candidates), history)


def _equal(transcript: list[SentMessage], indexes: range, history: list[KeptMessage]) -> list[Match]:
    places: dict[Identity, list[int]] = defaultdict(list)
    for place, kept in enumerate(history):
        for identity in {kept.identity, *kept.versions}:
            places[identity].append(place)
    found = []
    for index in indexes:
        identity = transcript[index].identity
        letters = len(identity.text) + sum(map(len, identity.tool_calls))
        found += [Match(index, place, 1.0, letters) for place in places.get(identity, ())[-EQUALS_MAX:]]
    return found


def _sentences_of(kept: KeptMessage) -> Iterator[str]:
    for wording in (kept.wording, *kept.version_wordings.values()):
        yield from wording.sentences


def _similar_places(
    transcript: list[SentMessage], indexes: list[int], end: int, history: list[KeptMessage], taken: set[int]
) -> set[tuple[int, int]]:
    """The pairs that are worth comparing. A stored message with an exact copy is `taken`."""
    free = [place for place in range(len(history)) if place not in taken]
    if not indexes or not free:
        return set()
    places: dict[tuple[str, str], set[int]] = defaultdict(set)
    for place in free:
        for sentence in _sentences_of(history[place]):
            places[history[place].role, sentence].add(place)
    latest = [place for place in free if place >= len(history) - 2 * END_MESSAGES]
    pairs: set[tuple[int, int]] = set()
    for index in indexes:
        sent = transcript[index]
        shared: Counter[int] = Counter()
        for sentence in set(sent.wording.sentences):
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
    version = closest_version(sent, kept)
    share, letters = overlap(sent.wording, kept.wording if version is None else kept.version_wordings[version])
    return Match(index, place, share, letters) if share >= SHARE_MIN else None


def weight(one: Match, history: list[KeptMessage]) -> float:
    certainty = one.share**4 * (1.0 if one.is_distinctive else 0.75)
    return certainty * (REPLY_WEIGHT if history[one.kept].is_generated else 1.0)


class _Chain(Struct, frozen=True):
    weight: float
    last: Match | None
    before: "_Chain | None"


def _heaviest_chain(candidates: list[Match], history: list[KeptMessage]) -> list[Match]:
    """`candidates` are sorted. Each chain extends the one that ends just before it in both lists, or else pays for a gap."""
    empty = _Chain(0.0, None, None)
    ending_at: dict[tuple[int, int], _Chain] = {}
    best_before = _PrefixMaximum(len(history), empty)
    row: list[_Chain] = []
    for candidate in candidates:
        if row and row[0].last is not None and row[0].last.sent != candidate.sent:
            best_before.add_all(row)
            row = []
        own = weight(candidate, history)
        distant = best_before.before(candidate.kept)
        chain = _Chain(own, candidate, None)
        if distant.weight > GAP_COST:
            chain = _Chain(distant.weight + own - min(GAP_COST, own * 0.9), candidate, distant)
        adjacent = ending_at.get((candidate.sent - 1, candidate.kept - 1))
        if adjacent is not None and adjacent.weight + own >= chain.weight:
            chain = _Chain(adjacent.weight + own, candidate, adjacent)
        ending_at[candidate.sent, candidate.kept] = chain
        row.append(chain)
    ends = {place: chain.weight + ABANDONED_COST * sum(place) for place, chain in ending_at.items()}
    link = ending_at[max(ends, key=ends.__getitem__)] if ends else None
    matches = []
    while link is not None and link.last is not None:
        matches.append(link.last)
        link = link.before
    return matches[::-1]


class _PrefixMaximum:
    """The heaviest chain that ends before a place in the history, as a Fenwick tree."""

    def __init__(self, size: int, empty: _Chain) -> None:
        self._nodes = [empty] * (size + 1)

    def add_all(self, chains: list[_Chain]) -> None:
        for chain in chains:
            assert chain.last is not None
            node = chain.last.kept + 1
            while node < len(self._nodes):
                if chain.weight >= self._nodes[node].weight:
                    self._nodes[node] = chain
                node += node & -node

    def before(self, place: int) -> _Chain:
        best = self._nodes[0]
        while place:
            if self._nodes[place].weight > best.weight:
                best = self._nodes[place]
            place -= place & -place
        return best
