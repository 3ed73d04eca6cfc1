"""Finds a linearizable read index from a quorum's responses, falling back to ordering the read like a write.

Each voter returns its highest prepared index. (The paper compares results, 4.1; here the state machine is local.) Index c is valid
if:
- a quorum answered at most c. Any committed index i is prepared at f + 1 correct members, one of which is in this quorum, so c >= i.
- f + 1 answered at least c. A correct member prepared it, so faulty members cannot make it unreachable.

Such a c always exists with all responses, and with only a quorum's if they agree.
"""

from math import inf

from msgspec import Struct

from agent.core.pbft.messages import ReadAnswer, ReadRequest
from agent.core.pbft.replica_state import ReplicaState
from agent.core.replica.io import ReadReady, Refused


class PendingRead(Struct, gc=False):
    """`index`: what was decided and is not executed yet; -1 before."""

    tickets: list[int]
    until: float
    answers: dict[int, int]
    index: int = -1
    ordered: bool = False


def decide(answers: list[int], quorum: int, faults: int) -> int | None:
    """The least index that the rule above allows."""
    ordered = sorted(answers)
    for index in ordered:
        below = sum(1 for one in ordered if one <= index)
        above = sum(1 for one in ordered if one >= index)
        if below >= quorum and above > faults:
            return index
    return None


class Reads:
    """Tickets of one step share a question. `order(nonce)` puts a mark into the log, whose execution calls `ordered`."""

    def __init__(self, replica_state: ReplicaState, first_nonce: int) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._nonce = first_nonce
        self._asked: dict[int, PendingRead] = {}
        self._gathering: list[int] = []
        self._tickets = 0

    def ask(self, ticket: int) -> None:
        if self._tickets >= self._replica_state.config.reads_max:
            self._context.out.append(Refused(ticket, "busy"))
            return
        self._tickets += 1
        self._gathering.append(ticket)

    def flush(self) -> None:
        """At the end of a step: one question for all that was asked in it."""
        if self._gathering:
            self._nonce += 1
            self._asked[self._nonce] = PendingRead(self._gathering, self._context.now + self._replica_state.config.read_s, {})
            self._gathering = []
            self._context.send_all(ReadRequest(self._nonce))
            own = self._replica_state.prepared_index() if self._context.voting else None
            if own is not None:
                self._note(self._nonce, self._context.me, own)

    def on_ask(self, sender: int, message: ReadRequest) -> None:
        index = self._replica_state.prepared_index()
        if index is not None and self._context.voting:
            self._context.send(sender, self._context.signed(ReadAnswer(message.nonce, index, self._context.me)))

    def on_answer(self, sender: int, message: ReadAnswer) -> None:
        asked = self._asked.get(message.nonce)
        if asked is None or message.sender not in self._context.voters or message.sender in asked.answers:
            return
        if self._context.proves(message.sender, message):
            self._note(message.nonce, message.sender, message.index)
        else:
            self._context.blame(sender, "signature", message)

    def _note(self, nonce: int, sender: int, index: int) -> None:
        asked = self._asked[nonce]
        asked.answers[sender] = index
        if asked.index < 0:
            found = decide(list(asked.answers.values()), self._context.quorum, self._context.f)
            if found is not None:
                asked.index = found
                self.settle()

    def settle(self) -> None:
        """Answer those whose index is executed."""
        executed = self._replica_state.executed.index
        for nonce in [nonce for nonce, asked in self._asked.items() if 0 <= asked.index <= executed]:
            self._answer(nonce, self._asked[nonce].index)

    def _answer(self, nonce: int, index: int) -> None:
        asked = self._asked.pop(nonce)
        self._tickets -= len(asked.tickets)
        self._context.out += [ReadReady(ticket, index) for ticket in asked.tickets]

    def overdue(self) -> list[int]:
        """Questions to order instead, each given once."""
        late = []
        for nonce, asked in self._asked.items():
            if not asked.ordered and asked.until <= self._context.now:
                asked.ordered = True
                asked.until = inf
                late.append(nonce)
        return late

    def refuse(self, nonce: int, reason: str) -> None:
        asked = self._asked.pop(nonce, None)
        if asked is not None:
            self._tickets -= len(asked.tickets)
            self._context.out += [Refused(ticket, reason) for ticket in asked.tickets]

    def ordered(self, nonce: int, index: int) -> None:
        """The mark of this question stands at this index."""
        if nonce in self._asked:
            self._answer(nonce, index)

    def next_wake(self) -> float:
        return min((asked.until for asked in self._asked.values()), default=inf)

    def __len__(self) -> int:
        return self._tickets
