"""Tracks acknowledgements, retransmissions and results of synchronous purges."""

from agent.cluster.gossip.io import PurgeAnswer
from agent.cluster.gossip.messages import Acknowledge, Invalidation

WAITS_MAX = 256
"""Concurrent synchronous purges. Further ones return immediately with a partial result."""
NAMED_MAX = 100
"""Member names listed in a result."""
RESEND_FIRST_S = 0.3
"""When the rumour should have reached everyone. Members that have not acknowledged then get direct resends."""
RESEND_EVERY_S = 0.6
"""Resend interval. Losing a third of packets fails half of all round trips, so reaching every member takes many attempts."""
RESEND_TO_MAX = 128


class Wait:
    """One pending purge. `expected` holds the members, including this one, that have been live since it was issued."""

    __slots__ = ("acked", "deadline", "early", "expected", "invalidation", "request", "resend_at")

    def __init__(self, request: int, invalidation: Invalidation, expected: set[str], now: float, wait_s: float) -> None:
        self.request = request
        self.invalidation = invalidation
        self.expected = expected
        self.acked: set[str] = set()
        self.early: set[str] = set()
        self.deadline = now + wait_s
        self.resend_at = now + RESEND_FIRST_S

    def answer(self) -> PurgeAnswer:
        missing = sorted(self.expected - self.acked - self.early)
        early = sorted((self.expected & self.early) - self.acked)
        total = len(self.expected)
        return PurgeAnswer(self.request, total - len(missing) - len(early), total, tuple(missing[:NAMED_MAX]), tuple(early[:NAMED_MAX]))


class Waits:
    """Pending purges, by local sequence number."""

    def __init__(self) -> None:
        self.by_sequence: dict[int, Wait] = {}

    def add(self, wait: Wait) -> list[PurgeAnswer]:
        if wait.expected <= wait.acked or len(self.by_sequence) >= WAITS_MAX:
            return [wait.answer()]
        self.by_sequence[wait.invalidation.sequence] = wait
        return []

    def on_ack(self, ack: Acknowledge) -> list[PurgeAnswer]:
        early = set(ack.early)
        for sequence in ack.sequences:
            wait = self.by_sequence.get(sequence)
            if wait is not None:
                (wait.early if sequence in early else wait.acked).add(ack.sender)
        return self._complete(ack.sequences)

    def on_gone(self, name: str) -> list[PurgeAnswer]:
        """Stop waiting for a member that is no longer live."""
        for wait in self.by_sequence.values():
            wait.expected.discard(name)
        return self._complete(tuple(self.by_sequence))

    def due(self, now: float) -> tuple[list[PurgeAnswer], list[tuple[Invalidation, list[str]]]]:
        """Return the results of timed-out purges, and the resends that are due."""
        results: list[PurgeAnswer] = []
        resends: list[tuple[Invalidation, list[str]]] = []
        for sequence, wait in list(self.by_sequence.items()):
            if now >= wait.deadline:
                results.append(self.by_sequence.pop(sequence).answer())
            elif now >= wait.resend_at:
                resends.append((wait.invalidation, sorted(wait.expected - wait.acked - {wait.invalidation.origin})[:RESEND_TO_MAX]))
                wait.resend_at = now + RESEND_EVERY_S
        return results, resends

    def next_at(self) -> float:
        return min((min(wait.deadline, wait.resend_at) for wait in self.by_sequence.values()), default=float("inf"))

    def _complete(self, sequences: tuple[int, ...]) -> list[PurgeAnswer]:
        done = [
            sequence
            for sequence in sequences
            if sequence in self.by_sequence and self.by_sequence[sequence].expected <= self.by_sequence[sequence].acked
        ]
        return [self.by_sequence.pop(sequence).answer() for sequence in dict.fromkeys(done)]
