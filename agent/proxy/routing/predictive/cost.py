"""Estimates a request's cost from earlier requests of the same type, size and complexity."""

import re
from math import exp, log, log2
from typing import Final

from agent.core.http.head import RequestHead

CLASSES_MAX: Final = 2048
TYPE_BYTES_MAX: Final = 96
SAMPLES_MIN: Final = 3
GAIN: Final = 0.05
SIZES_PER_DOUBLING: Final = 3
_IDENTIFIER: Final = re.compile(rb"/(?!v\d+/)[^/\d]*\d[^/]*")


def track_unloaded(estimate: float, sample: float, count: int) -> float:
    """Follow the low end of a series, where samples include no queueing. `count` includes this sample."""
    if count <= SAMPLES_MIN:
        return sample if count == 1 else min(estimate, sample)
    return estimate * exp(max(-1.0, min(0.15, log(sample / estimate))) * max(GAIN, 2.0 / count))


class RequestClass:
    """Times for an endpoint whose slowness is 1. The parent is the next broader class."""

    def __init__(self, parent: RequestClass | None) -> None:
        self.parent = parent
        self.first_byte_s = 0.0
        self.samples = 0
        self.stream_s = 0.0
        """Mean time from the first byte to the last."""
        self.streams = 0

    def known(self) -> RequestClass:
        """The narrowest class with enough samples."""
        return self if self.samples >= SAMPLES_MIN or self.parent is None else self.parent.known()

    def record_first_byte(self, seconds: float) -> None:
        self.samples += 1
        self.first_byte_s = track_unloaded(self.first_byte_s, seconds, self.samples)
        if self.parent is not None:
            self.parent.record_first_byte(seconds)

    def record_stream(self, seconds: float) -> None:
        self.streams += 1
        self.stream_s += (seconds - self.stream_s) * max(GAIN, 1.0 / self.streams)
        if self.parent is not None:
            self.parent.record_stream(seconds)


class CostTable:
    """At most `CLASSES_MAX` classes, in two generations, so that unused ones expire."""

    def __init__(self, initial_s: float) -> None:
        self.root = RequestClass(None)
        self.root.first_byte_s = initial_s
        self.root.samples = SAMPLES_MIN  # its initial value sets the scale of every endpoint's slowness
        self._recent: dict[tuple[bytes, int, int], RequestClass] = {}
        self._older: dict[tuple[bytes, int, int], RequestClass] = {}

    def __len__(self) -> int:
        return len(self._recent) + len(self._older)

    def classify(self, kind: bytes, size: int, complexity: float) -> RequestClass:
        """A negative size, or a complexity outside 0 to 1, means unknown."""
        level = int(complexity * 10.0 + 0.5) if 0.0 <= complexity <= 1.0 else -1
        return self._get(kind[:TYPE_BYTES_MAX], level, int(SIZES_PER_DOUBLING * log2(size)) if size > 0 else -1)

    def at_size_rank(self, rank: float) -> RequestClass | None:
        """The class of the size that this share of the recent requests did not exceed. None before any had a size."""
        sized = [(key[2], found) for key, found in (self._older | self._recent).items() if key[2] >= 0 and found.samples > 0]
        sized.sort(key=lambda pair: pair[0])
        wanted = rank * sum(found.samples for _, found in sized)
        seen = 0
        for _, found in sized:
            seen += found.samples
            if seen >= wanted:
                return found
        return None

    def classify_head(self, head: RequestHead) -> RequestClass:
        kind = head.get(b"x-pilotfish-request-type") or head.method + b" " + _IDENTIFIER.sub(b"/*", head.path[:TYPE_BYTES_MAX])
        hint = head.get(b"x-pilotfish-complexity")
        try:
            complexity = float(hint) if hint else -1.0
        except ValueError:
            complexity = -1.0
        return self.classify(kind, head.content_length, complexity)

    def _get(self, kind: bytes, level: int, size: int) -> RequestClass:
        key = (kind, level, size)
        found = self._recent.get(key)
        if found is None:
            parent = self._get(kind, level, -1) if size >= 0 else self._get(kind, -1, -1) if level >= 0 else self.root
            found = self._older.get(key) or RequestClass(parent)
            if 2 * len(self._recent) >= CLASSES_MAX:
                self._older, self._recent = self._recent, {}
            self._recent[key] = found
        return found
