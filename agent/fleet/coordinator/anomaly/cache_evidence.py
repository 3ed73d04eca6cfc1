"""Decides from sampled responses whether a route can be cached without serving one caller's response to another."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from agent.core.http.neutral_headers import is_neutral

TTL_S: Final = 10
HITS_MIN: Final = 50
SHARED_HITS_MIN: Final = 20
"""Hits on a response that another caller fetched."""
EXCLUSIVE_REQUESTS: Final = 5
"""A URL that only one caller requests this often may be private to that caller."""
CALLER: Final = b":caller"
"""A pseudo-header for the caller's address and mTLS identity, which no cache key can contain."""
NEGOTIATION: Final = (b"accept-encoding", b"accept-language", b"accept", b"origin")
"""These select a representation. Every other sampled header may identify the caller."""
_CREDENTIAL: Final = re.compile(rb"auth|cookie|token|key|secret|session|signature|jwt|password|assertion|cert")


class Sample(NamedTuple):
    at: float
    url: int
    shape: int
    """Equal for URLs that differ only in identifiers."""
    headers: Mapping[bytes, int]
    """Hashes of the request's header values."""
    response: int
    """A hash of the status and body."""
    storable: bool
    vary: tuple[bytes, ...]
    elapsed_s: float

    def caller(self) -> frozenset[tuple[bytes, int]]:
        return frozenset(item for item in self.headers.items() if item[0] not in NEGOTIATION)


class Evidence(NamedTuple):
    key_headers: tuple[bytes, ...]
    hit_share: float
    saved_s: float
    hits: int
    callers: int
    needs_public: bool = False
    """The responses ignored a credential, by which the cache would keep them apart."""


class Verdict(NamedTuple):
    evidence: Evidence | None
    """None unless caching is both safe and worthwhile."""
    personal: bool = False
    """Callers received different responses for one URL, and no useful cache key separates them."""


def judge(samples: Sequence[Sample]) -> Verdict:
    """`samples` are one route's, in order of time."""
    key = _unproven_headers(samples)
    for name in NEGOTIATION:
        if _conflicts(samples, {*key, name}) < _conflicts(samples, key) or _is_needed(samples, key, name):
            key.add(name)
    if not _conflicts(samples, key):
        return Verdict(_evidence(samples, key))
    if _has_personal_variant(samples):
        return Verdict(None, personal=True)
    common = Counter(name for sample in samples for name in sample.headers).most_common(16)
    keys = ({*key, name} for name, _ in common if name != CALLER)
    found = [evidence for one in keys if not _conflicts(samples, one) and (evidence := _evidence(samples, one))]
    return Verdict(max(found, key=lambda one: one.hits)) if found else Verdict(None, personal=True)


def _unproven_headers(samples: Sequence[Sample]) -> set[bytes]:
    """The caller headers that must be in the key, because nothing shows that the response ignores them.

    A credential must also have been absent. Otherwise the cache would serve callers that the upstream would have refused.
    """
    groups: dict[tuple[int, int], list[Sample]] = defaultdict(list)
    for sample in samples:
        groups[sample.url, sample.response].append(sample)
    unproven = {name for sample in samples for name in sample.headers} - {CALLER, *NEGOTIATION}
    for group in groups.values():
        for name in unproven & {name for sample in group for name in sample.headers}:
            values = {sample.headers.get(name) for sample in group}
            if len(values) > 1 and (None in values or not _CREDENTIAL.search(name)):
                unproven.remove(name)
    return unproven


def _entry(sample: Sample, key: Iterable[bytes]) -> tuple[int, frozenset[tuple[bytes, int]]]:
    return sample.url, frozenset(item for item in sample.headers.items() if item[0] in key)


def _conflicts(samples: Sequence[Sample], key: set[bytes]) -> int:
    """How many samples belong to a cache entry that would have served some caller the wrong response."""
    varied = key.union(*(sample.vary for sample in samples if sample.storable)) if _vary_agrees(samples) else key
    groups: dict[object, list[Sample]] = defaultdict(list)
    for sample in samples:
        groups[_entry(sample, varied)].append(sample)
    mixed = (group for group in groups.values() if len({sample.response for sample in group}) > 1)
    return sum(len(group) for group in mixed if any(sample.storable for sample in group))


def _vary_agrees(samples: Sequence[Sample]) -> bool:
    return len({sample.vary for sample in samples if sample.storable}) == 1


def _is_needed(samples: Sequence[Sample], key: set[bytes], name: bytes) -> bool:
    """Whether a negotiation header resolves conflicts in combination with the others."""
    everything = {*key, *NEGOTIATION}
    return _conflicts(samples, everything) < _conflicts(samples, everything - {name})


def _has_personal_variant(samples: Sequence[Sample]) -> bool:
    """Whether one caller alone received some response for a URL that has others."""
    callers: dict[int, dict[int, set[object]]] = defaultdict(lambda: defaultdict(set))
    for sample in samples:
        callers[sample.url][sample.response].add(sample.caller())
    return any(len(variants) > 1 and min(map(len, variants.values())) == 1 for variants in callers.values())


def _evidence(samples: Sequence[Sample], key: set[bytes]) -> Evidence | None:
    """Replay the samples through a cache with this key."""
    stored: dict[object, Sample] = {}
    hits: list[Sample] = []
    shared: list[Sample] = []
    requests: dict[int, list[object]] = defaultdict(list)
    storable = [sample for sample in samples if sample.storable]
    for sample in storable:
        requests[sample.url].append(sample.caller())
        entry = _entry(sample, key.union(sample.vary))
        first = stored.get(entry)
        if first is None or sample.at - first.at >= TTL_S:
            stored[entry] = sample
            continue
        hits.append(sample)
        if first.caller() != sample.caller():
            shared.append(sample)
    if len(hits) < max(HITS_MIN, len(samples) / 2) or len(shared) < SHARED_HITS_MIN:
        return None
    if {sample.shape for sample in storable} - {sample.shape for sample in shared}:
        return None
    if any(len(callers) >= EXCLUSIVE_REQUESTS and len(set(callers)) == 1 for callers in requests.values()):
        return None
    saved_s = sum(sample.elapsed_s for sample in hits)
    callers = len({sample.caller() for sample in shared})
    names = {name for sample in samples for name in sample.headers}
    # `public` also stores responses to Authorization, about which the samples prove nothing.
    needs_public = not all(map(is_neutral, names - key - {CALLER})) and b"authorization" not in names
    return Evidence(tuple(sorted(key)), len(hits) / len(samples), saved_s, len(hits), callers, needs_public)
