"""Checks PBFT invariants at every step: agreement, validity, exactly-once execution, no lost responses and correct reads."""

from msgspec import Struct

from agent.consensus.replica import io
from agent.consensus.replica.log import COMMAND, Entry
from tests.simulators.byzantine.node import Node
from tests.simulators.consensus.oracle import Violation

ADVERSARY_PREFIX = b"liar's "
"""Prefix of commands that a Byzantine member proposes in its own name, which is legitimate."""


class ClientRequest(Struct, gc=False):
    data: bytes
    at: float
    answered: float = 0.0


class Oracle:
    """Checks the members in `correct`. Deliveries and responses of Byzantine members are ignored."""

    def __init__(self, correct: set[int]) -> None:
        self.correct = correct
        self.decided: dict[int, Entry] = {}
        self.where: dict[bytes, int] = {}
        self.submitted: set[bytes] = set()
        self.tickets: dict[tuple[int, int], ClientRequest] = {}
        self.reads: dict[tuple[int, int], int] = {}
        self.acknowledged = 0
        self.answered = 0
        self.refused = 0

    def asked(self, node: Node, ticket: int, data: bytes) -> None:
        self.submitted.add(data)
        self.tickets[node.me, ticket] = ClientRequest(data, node.engine.now)

    def read(self, node: Node, ticket: int) -> None:
        self.reads[node.me, ticket] = self.acknowledged

    def on_entry(self, node: Node, entry: Entry) -> None:
        if node.me not in self.correct:
            return
        known = self.decided.get(entry.index)
        if known is not None:
            if known != entry:
                raise Violation(f"agreement: index {entry.index} is {known} and, at {node.me}, {entry}")
            return
        self.decided[entry.index] = entry
        if entry.kind == COMMAND and not entry.data.startswith(ADVERSARY_PREFIX):
            if entry.data not in self.submitted:
                raise Violation(f"validity: {entry.data!r} at {entry.index} was proposed by nobody")
            if entry.data in self.where:
                raise Violation(f"exactly once: {entry.data!r} at {self.where[entry.data]} and {entry.index}")
            self.where[entry.data] = entry.index

    def on_answer(self, node: Node, effect: io.Effect) -> None:
        if node.me not in self.correct:
            return
        if isinstance(effect, io.Proposed):
            request = self.tickets.get((node.me, effect.ticket))
            if request is not None and not request.answered:
                request.answered = node.engine.now
                self.answered += 1
                node.engine.at(node.engine.now, self._check_answer, request, effect)
        elif isinstance(effect, io.Refused):
            request = self.tickets.get((node.me, effect.ticket))
            if request is not None:
                request.answered = node.engine.now
                self.refused += 1
            self.reads.pop((node.me, effect.ticket), None)
        elif isinstance(effect, io.ReadReady):
            least = self.reads.pop((node.me, effect.ticket), None)
            if least is not None:
                if effect.index < least:
                    raise Violation(f"linearizability: a read at {effect.index}, and {least} was acknowledged before it was asked")

    def _check_answer(self, request: ClientRequest, effect: io.Proposed) -> None:
        entry = self.decided.get(effect.index)
        if entry is None or entry.data != request.data or entry.term != effect.term:
            raise Violation(f"answer: {request.data!r} was to stand at {effect.index}, which is {entry}")
        self.acknowledged = max(self.acknowledged, effect.index)

    def unanswered(self) -> list[ClientRequest]:
        return [request for (member, _), request in self.tickets.items() if member in self.correct and not request.answered]
