"""Context shared by a PBFT replica's components: identity, keys, outgoing messages and messages awaiting persistence."""

from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.messages import Message, Proposal, Signed
from agent.consensus.pbft.wire import statement
from agent.consensus.replica.io import Effect, Send

Sign = Callable[[bytes], bytes]
Verify = Callable[[int, bytes, bytes], bool]

HELD_MAX: Final = 100_000
"""Sanity limit on messages awaiting persistence. Each belongs to a slot in the window, so it is never reached."""
KINDS: Final = {
    "signature": "a signature that is not the sender's, or not what was signed",
    "equivocation": "two proposals for one place in one view, both signed by its primary: a proof",
    "proposal": "a proposal that a correct primary does not make: wrong digest, requests executed before, commands of none",
    "view_change": "a view-change whose certificates do not hold",
    "new_view": "a new view that does not follow from its view-changes",
    "checkpoint": "a checkpoint that a quorum contradicts",
    "window": "numbers far beyond the watermarks",
    "state": "entries or a snapshot that do not have the proven digest",
    "silence": "a primary that let a request wait too long: no proof, networks do it too",
    "malformed": "what is no message, or not from who may send it",
}
PROOFS: Final = frozenset({"signature", "equivocation", "proposal", "view_change", "new_view", "checkpoint", "state", "malformed"})
"""Kinds that a correct member never causes. Silence and out-of-window numbers can be the network's fault."""
KEPT: Final = 32


class Evidence(Struct, frozen=True):
    """One observed fault. `first` and `second` are the offending messages, if any."""

    member: int
    kind: str
    first: Message | Signed | None = None
    second: Message | Signed | None = None


class Suspicions:
    """Counts misbehaviour by member and kind, and keeps recent evidence for the mode controller."""

    def __init__(self) -> None:
        self.counts: Counter[tuple[int, str]] = Counter()
        """Counts by (member, kind). Non-members count as member 0, which bounds the table."""
        self.kept: deque[Evidence] = deque(maxlen=KEPT)

    def note(self, evidence: Evidence) -> None:
        assert evidence.kind in KINDS
        self.counts[evidence.member, evidence.kind] += 1
        self.kept.append(evidence)

    def wrong(self) -> int:
        """Count the faults that neither a correct member nor the network could have caused."""
        return sum(count for (_, kind), count in self.counts.items() if kind in PROOFS)


def faults(voters: int) -> int:
    """Return f, the number of Byzantine voters tolerated (section 1)."""
    return (voters - 1) // 3


def quorum(voters: int) -> int:
    """Return the smallest size at which any two quorums share f + 1 voters: 2f + 1 out of 3f + 1 (section 4)."""
    return (voters + faults(voters)) // 2 + 1


class PbftContext:
    """`held` queues (persist number, recipient or 0 for all, message) until that `Persist` is durable."""

    def __init__(self, me: int, voters: tuple[int, ...], learners: tuple[int, ...], config: PbftConfig, sign: Sign, verify: Verify) -> None:
        self.me = me
        self.voters = voters
        self.voting = me in voters
        self.everyone = tuple(sorted({*voters, *learners}))
        self.others = tuple(member for member in self.everyone if member != me)
        self.config = config
        self.n = len(voters)
        self.f = faults(self.n)
        self.quorum = quorum(self.n)
        self.suspicions = Suspicions()
        self.out: list[Effect] = []
        self.held: deque[tuple[int, int, Message]] = deque()
        self.dirty = False
        """Whether state must be persisted at the end of this step."""
        self.number = 0
        """Number of the last `Persist`."""
        self.now = 0.0
        self._sign = sign
        self._verify = verify

    def primary(self, view: int) -> int:
        """p = v mod n (4)."""
        return self.voters[view % self.n]

    def signed[S: Signed](self, message: S) -> S:
        return replace(message, sig=self._sign(statement(self.config.context, message.signed_fields())))

    def proves(self, member: int, message: Signed) -> bool:
        """Whether the message has this member's valid signature."""
        return self._verify(member, statement(self.config.context, message.signed_fields()), message.sig)

    def verify_statement(self, member: int, content: tuple[object, ...], sig: bytes) -> bool:
        return self._verify(member, statement(self.config.context, content), sig)

    def send(self, to: int, message: Message) -> None:
        if to != self.me:
            self.out.append(Send(to, message))

    def send_all(self, message: Message) -> None:
        for other in self.others:
            self.out.append(Send(other, message))

    def hold(self, message: Message, to: int = 0) -> None:
        """Send a message once this step's state is durable. A `to` of 0 means all members, including this one."""
        assert len(self.held) < HELD_MAX
        self.dirty = True
        self.held.append((self.number + 1, to, message))

    def blame(self, member: int, kind: str, first: Message | Signed | None = None, second: Message | Signed | None = None) -> None:
        self.suspicions.note(Evidence(member, kind, first, second))

    def equivocation(self, first: Proposal, second: Proposal) -> bool:
        """Detect and record proof that a primary signed two different proposals for one view and sequence number."""
        if (first.view, first.seq) != (second.view, second.seq) or first.digest == second.digest:
            return False
        member = self.primary(first.view)
        if not (self.proves(member, first) and self.proves(member, second)):
            return False
        self.blame(member, "equivocation", first, second)
        return True
