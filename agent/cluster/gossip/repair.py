"""Anti-entropy for invalidations: requests and serves missing sequence numbers, and exchanges digests to find gaps."""

from typing import TYPE_CHECKING, Final

from agent.cluster.gossip.messages import PACKET_BYTES, Invalidation, Invalidations, RepairRequest, RepairUnavailable, Stream, Streams
from agent.cluster.gossip.rng import pick
from agent.cluster.gossip.streams import BORDER, StreamState, batches

if TYPE_CHECKING:
    from agent.cluster.gossip.invalidation import Invalidator

SEQUENCES_PER_REQUEST: Final = 128
"""Sequence numbers per repair request."""
NEXT_PEER_DELAY_S: Final = 0.05
"""Delay before trying another peer after a `RepairUnavailable` response."""
ANSWER_PACKETS_MAX: Final = 8


class Repairs:
    """Tracks streams with gaps and schedules their repair requests."""

    def __init__(self, core: Invalidator) -> None:
        self.core = core
        self.gaps: dict[tuple[str, int], StreamState] = {}
        self.asked = 0
        self.repaired = 0
        """Invalidations recovered by repair."""
        self.lost = 0
        self._digest_at = -1.0
        self._quiet = 0
        self._cursor = ""

    # -- requesting repairs

    def note(self, stream: StreamState, now: float) -> None:
        """Schedule or cancel repair after a stream changed."""
        key = (stream.origin, stream.generation)
        if not stream.missing:
            self.gaps.pop(key, None)
        elif key not in self.gaps:
            self.gaps[key] = stream
            stream.repair_attempts = 0
            stream.next_request_at = now + self.core.config.gap_patience

    def next_at(self) -> float:
        return min([self._digest_at, *(stream.next_request_at for stream in self.gaps.values())])

    def wake(self, now: float) -> None:
        for key, stream in sorted(self.gaps.items()):
            if not stream.missing:
                del self.gaps[key]
            elif now >= stream.next_request_at:
                self._request_repair(stream, now)
        if now >= self._digest_at:
            self._send_digest(now)
            # Add jitter so that agents started together do not stay synchronized.
            self._digest_at = now + self.core.config.digest * (0.75 + 0.5 * self.core.rng.random())

    def _request_repair(self, stream: StreamState, now: float) -> None:
        core, config = self.core, self.core.config
        due = [number for number, since in sorted(stream.missing.items()) if now - since >= config.gap_patience]
        if not due:
            stream.next_request_at = min(stream.missing.values()) + config.gap_patience
            return
        if stream.repair_attempts >= config.asks_max and BORDER not in stream.origin:
            self._declare_lost(stream, due, "no peer supplied the missing invalidations", now)
            return
        old = [number for number in due if now - stream.missing[number] >= config.give_up]
        if old:
            self._declare_lost(stream, old, f"not repaired within {config.give_up:g} s", now)
        target = self._choose_peer(stream)
        due = [number for number in due if number in stream.missing][:SEQUENCES_PER_REQUEST]
        if due and target:
            self.asked += 1
            core.send([target], RepairRequest(core.name, stream.origin, stream.generation, tuple(due)))
        stream.repair_attempts += 1
        stream.next_request_at = now + config.ask_again * (1.0 + 0.5 * stream.repair_attempts)

    def _choose_peer(self, stream: StreamState) -> str:
        """Choose a repair peer: first the one that revealed the gap, then the origin, then a random member."""
        live = self.core.live
        preferred = (stream.hint, stream.origin) if stream.repair_attempts % 2 == 0 else (stream.origin,)
        if stream.repair_attempts < 2:
            for name in preferred:
                if name and name in live:
                    return name
        return next(iter(pick(self.core.rng, live, 1)), "")

    # -- serving repairs

    def on_repair_request(self, ask: RepairRequest) -> None:
        core = self.core
        found: list[Invalidation] = []
        lacking: list[int] = []
        for number in ask.sequences[:SEQUENCES_PER_REQUEST]:
            item = core.ring.get(ask.origin, ask.generation, number)
            if item is not None:
                found.append(item)
            else:
                lacking.append(number)
        for batch in batches(found)[:ANSWER_PACKETS_MAX]:
            core.send([ask.sender], Invalidations(batch))
        if lacking:
            final = (ask.origin, ask.generation) == (core.name, core.own.generation)
            core.send(
                [ask.sender],
                RepairUnavailable(ask.origin, ask.generation, tuple(lacking), final, core.shed.hosts(lacking) if final else ()),
            )

    def on_lost(self, lost: RepairUnavailable, now: float) -> None:
        stream = self.core.streams.get((lost.origin, lost.generation))
        if stream is None or not stream.missing:
            return
        if lost.final:
            self._declare_lost(
                stream, list(lost.sequences), "they left the origin's ring buffer before they could be requested", now, lost.hosts
            )
        elif BORDER not in stream.origin:  # another region's invalidations may still be in transit
            stream.next_request_at = min(stream.next_request_at, now + NEXT_PEER_DELAY_S)

    def _declare_lost(self, stream: StreamState, sequences: list[int], reason: str, now: float, hosts: tuple[bytes, ...] = ()) -> None:
        count = sum(1 for number in sequences if number in stream.missing)
        older_than = stream.give_up(sequences)
        self.note(stream, now)
        stream.repair_attempts = 0
        if count:
            self.lost += count
            self.core.on_invalidations_lost(stream, older_than, f"{count} invalidations of {stream.origin} are lost: {reason}", now, hosts)

    # -- digests

    def positions(self) -> tuple[Stream, ...]:
        """Return all stream positions, for a push/pull."""
        return tuple(stream.position() for _, stream in sorted(self.core.streams.items()) if stream.highest)

    def _send_digest(self, now: float) -> None:
        core = self.core
        active = [stream for stream in core.streams.values() if stream.highest and now - stream.advanced_at <= core.config.active]
        self._quiet = 0 if active else self._quiet + 1
        if not active and self._quiet % 10:
            return
        self._expire_streams(now)
        streams = self._slice(now, PACKET_BYTES)
        if streams:
            core.send(pick(core.rng, core.live, 1), Streams(core.name, streams, answer=True))

    def _slice(self, now: float, budget: int) -> tuple[Stream, ...]:
        """Fill a packet with the active streams, newest first, then a rotating slice of the rest."""
        streams = [stream for stream in self.core.streams.values() if stream.highest]
        hot = sorted(
            (stream for stream in streams if now - stream.advanced_at <= self.core.config.active),
            key=lambda stream: (-stream.advanced_at, stream.origin),
        )
        cold = sorted(
            (stream for stream in streams if now - stream.advanced_at > self.core.config.active), key=lambda stream: stream.origin
        )
        start = next((index for index, stream in enumerate(cold) if stream.origin > self._cursor), 0)
        found: list[Stream] = []
        for stream in [*hot, *cold[start:], *cold[:start]]:
            budget -= 20 + len(stream.origin.encode())
            if budget < 64:
                break
            found.append(stream.position())
            if now - stream.advanced_at > self.core.config.active:
                self._cursor = stream.origin
        return tuple(found)

    def on_streams(self, digest: Streams, now: float) -> None:
        core = self.core
        theirs = {(stream.origin, stream.generation): stream.sequence for stream in digest.streams}
        if digest.answer:
            named = [core.streams[key] for key in theirs if key in core.streams and core.streams[key].highest > theirs[key]]
            fresh = [
                stream
                for key, stream in core.streams.items()
                if key not in theirs and stream.highest and now - stream.advanced_at <= core.config.active
            ]
            answer = tuple(stream.position() for stream in (named + fresh)[: PACKET_BYTES // 50])
            if answer:
                core.send([digest.sender], Streams(core.name, answer))
        for position in digest.streams:
            core.learn(position, now, digest.sender)

    def _expire_streams(self, now: float) -> None:
        """Expire other regions' idle streams, and long-ended ones that not all members reported as complete (see `departed`)."""
        core = self.core
        for stream in list(core.streams.values()):
            ended = stream.generation < core.newest.get(stream.origin, 0) or stream.origin not in core.live
            if ended and stream is not core.own and now - stream.advanced_at > core.config.retain:
                core.departed.drop(stream)
