"""Counts misbehaviour by member and kind, and keeps recent evidence for the mode controller."""

from collections import Counter, deque
from typing import Final

from msgspec import Struct

from agent.consensus.pbft.messages import Message, Signed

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
