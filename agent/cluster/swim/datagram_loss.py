"""Finds the members that answer probes over TCP but not over UDP. They stay alive, while gossip does not reach them."""

from collections import deque
from typing import Final, NamedTuple

PROBES_MIN: Final = 3
PROBES_KEPT: Final = 32
LATE_S: Final = 2.0
"""A member that was merely busy acknowledges the datagram within this time."""
FORGET_S: Final = 120.0


class _StreamOnlyProbe(NamedTuple):
    member: str
    seq: int
    at: float


class DatagramLoss:
    def __init__(self) -> None:
        self._probes: deque[_StreamOnlyProbe] = deque(maxlen=PROBES_KEPT)

    def on_stream_only(self, member: str, seq: int, now: float) -> None:
        self._probes.append(_StreamOnlyProbe(member, seq, now))

    def on_datagram_ack(self, member: str) -> None:
        if self._probes:
            self._probes = deque((probe for probe in self._probes if probe.member != member), PROBES_KEPT)

    def on_late_ack(self, seq: int) -> None:
        for member in [probe.member for probe in self._probes if probe.seq == seq]:
            self.on_datagram_ack(member)

    def members(self, now: float) -> list[str]:
        names = [probe.member for probe in self._probes if LATE_S <= now - probe.at < FORGET_S]
        return sorted(set(names)) if len(names) >= PROBES_MIN else []
