"""Finds a linearizable read index from a quorum's responses, falling back to ordering the read like a write.

Each voter returns its highest prepared index. (The paper compares results, 4.1; here the state machine is local.) Index c is valid
if:
- a quorum answered at most c. Any committed index i is prepared at f + 1 correct members, one of which is in this quorum, so c >= i.
- f + 1 answered at least c. A correct member prepared it, so faulty members cannot make it unreachable.

Such a c always exists with all responses, and with only a quorum's if they agree.
"""

from math import inf

from msgspec import Struct

from agent.consensus.pbft.messages import ReadAnswer, ReadRequest
from agent.consensus.pbft.replica_state import ReplicaState
from agent.consensus.replica.io import ReadReady, Refused


class PendingRead(Struct, gc=False):
    """A read round. `index` is the chosen read index, which awaits execution, or -1 while undecided."""

    tickets: list[int]
    until: float
    answers: dict[int, int]
    index: int = -1
    ordered: bool = False


def decide(answers: list[int], quorum: int, faults: int) -> int | None:
    """Return the lowest index that satisfies the rule in the module docstring."""
    ordered = sorted(answers)
    for index in ordered:
        below = sum(1 for reported in ordered if reported <= index)
        above = sum(1 for reported in ordered if reported >= index)
        if below >= quorum and above > faults:
            return index
    return None


class Reads:
    """Reads from one step share a query. An overdue query is logged as a no-op marker, whose execution calls `ordered`."""

    def __init__(self, replica_state: ReplicaState, first_nonce: int) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._nonce = first_nonce
        self._queries: dict[int, PendingRead] = {}
        self._queued: list[int] = []
        self._tickets = 0

    def request(self, ticket: int) -> None:
        if self._tickets >= self._replica_state.config.reads_max:
            self._context.out.append(Refused(ticket, "busy"))
            return
        self._tickets += 1
        self._queued.append(ticket)

    def flush(self) -> None:
        """Send one query for all reads requested in this step."""
        if self._queued:
            self._nonce += 1
            self._queries[self._nonce] = PendingRead(self._queued, self._context.now + self._replica_state.config.read_s, {})
            self._queued = []
            self._context.send_all(ReadRequest(self._nonce))
            own = self._replica_state.prepared_index() if self._context.voting else None
            if own is not None:
                self._record_response(self._nonce, self._context.me, own)

    def on_request(self, sender: int, message: ReadRequest) -> None:
        index = self._replica_state.prepared_index()
        if index is not None and self._context.voting:
            self._context.send(sender, self._context.signed(ReadAnswer(message.nonce, index, self._context.me)))

    def on_answer(self, sender: int, message: ReadAnswer) -> None:
        query = self._queries.get(message.nonce)
        if query is None or message.sender not in self._context.voters or message.sender in query.answers:
            return
        if self._context.proves(message.sender, message):
            self._record_response(message.nonce, message.sender, message.index)
        else:
            self._context.blame(sender, "signature", message)

    def _record_response(self, nonce: int, sender: int, index: int) -> None:
        query = self._queries[nonce]
        query.answers[sender] = index
        if query.index < 0:
            found = decide(list(query.answers.values()), self._context.quorum, self._context.f)
            if found is not None:
                query.index = found
                self.settle()

    def settle(self) -> None:
        """Complete the reads whose index has been executed."""
        executed = self._replica_state.executed.index
        for nonce in [nonce for nonce, query in self._queries.items() if 0 <= query.index <= executed]:
            self._complete(nonce, self._queries[nonce].index)

    def _complete(self, nonce: int, index: int) -> None:
        query = self._queries.pop(nonce)
        self._tickets -= len(query.tickets)
        self._context.out += [ReadReady(ticket, index) for ticket in query.tickets]

    def overdue(self) -> list[int]:
        """Return the nonces of timed-out queries that must be ordered instead. Each is returned once."""
        late = []
        for nonce, query in self._queries.items():
            if not query.ordered and query.until <= self._context.now:
                query.ordered = True
                query.until = inf
                late.append(nonce)
        return late

    def refuse(self, nonce: int, reason: str) -> None:
        query = self._queries.pop(nonce, None)
        if query is not None:
            self._tickets -= len(query.tickets)
            self._context.out += [Refused(ticket, reason) for ticket in query.tickets]

    def ordered(self, nonce: int, index: int) -> None:
        """Complete a query whose marker executed at `index`."""
        if nonce in self._queries:
            self._complete(nonce, index)

    def next_wake(self) -> float:
        return min((query.until for query in self._queries.values()), default=inf)

    def __len__(self) -> int:
        return self._tickets
