"""The header of our SWIM user messages: message kind and timestamp.

    frame = kind(1) stamp(8) body        stamp: of the hybrid logical clock

A timestamp too far ahead of the local clock is rejected and counted, so one bad clock cannot advance the others. The body is still
processed: gossip has its own versions, and clock skew must not lose an invalidation.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from agent.core.clocks.hybrid import STAMP_BYTES, ClockTooFarAheadError, HybridClock, decode, encode, physical_ms

GOSSIP: Final = 0
ASK: Final = 1
ANSWER: Final = 2
HEAD_BYTES: Final = 1 + STAMP_BYTES
SKEW_WINDOW: Final = 60
"""Seconds of clock skew history."""


class FrameCodec:
    """Encodes and decodes frames using this agent's hybrid clock. `wall_ms` returns Unix milliseconds."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self.clock = HybridClock()
        self.wall_ms = wall_ms
        self._ahead: deque[int] = deque([0], maxlen=SKEW_WINDOW)

    def now(self) -> int:
        """Return a timestamp for a local event."""
        return self.clock.tick(self.wall_ms())

    def close(self, kind: int, body: bytes) -> bytes:
        """Prefix the body with its kind and a timestamp."""
        return bytes((kind,)) + encode(self.now()) + body

    def open(self, frame: bytes, source: str) -> tuple[int, bytes]:
        """Return (kind, body). Raises ValueError if the frame is truncated."""
        if len(frame) < HEAD_BYTES:
            raise ValueError("a frame ends early")
        stamp, wall = decode(frame[1:HEAD_BYTES]), self.wall_ms()
        with suppress(ClockTooFarAheadError):  # the clock counts it
            self.clock.receive(stamp, wall, source)
        self._ahead[-1] = max(self._ahead[-1], physical_ms(stamp) - wall)
        return frame[0], frame[HEAD_BYTES:]

    def next_second(self) -> None:
        """Advance the skew window. Call it once a second."""
        self._ahead.append(0)

    @property
    def skew_s(self) -> float:
        """The largest lead of a peer's timestamp over our wall clock in the last minute, including rejected ones."""
        return max(self._ahead) / 1000
