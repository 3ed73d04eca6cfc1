"""The peer cache's client protocol and result type."""

from typing import Final, Protocol

from msgspec import Struct

ALONE: Final = 100
"""An outcome of the asker's own (others: agent.core.peer_cache.leases): there is nobody to ask."""
UNHEARD: Final = 101
"""Nobody that could be asked has answered."""


class Outcome(Struct, frozen=True, gc=False):
    """Of a wish for what is not here. FOUND: with the thing (shift_s: what to add to its times to have them by our clock) and from whom;
    LEASED: load it, then `offer` or `release`; PASS: load it for yourself alone; else: load it, and let as few as possible do the same."""

    kind: int
    peer: str = ""
    body: bytes = b""
    shift_s: float = 0.0
    token: int = 0
    before: int = 0
    """With LEASED: the token of whoever had the lease before and brought nothing, where anybody had."""


class PeerCacheClient(Protocol):
    """The agents that share what they have cached, ourselves among them (agent.cluster.peer_cache.service). Nothing here raises."""

    async def fill(self, space: str, key: bytes, wait_s: float) -> Outcome:
        """Ask the key's home for it, or for leave to load it; wait there while another does."""

    async def look(self, peer: str, space: str, key: bytes) -> Outcome:
        """Whether one certain peer has it."""

    async def ask_home(self, space: str, key: bytes) -> Outcome:
        """Whether the key's home has it: FOUND, or anything else."""

    def offer(self, outcome: Outcome, space: str, key: bytes, body: bytes) -> None:
        """What a lease was given for is there."""

    def tell_home(self, space: str, key: bytes, body: bytes) -> None:
        """It came here without a lease."""

    def release(self, outcome: Outcome, space: str, key: bytes, *, unshared: bool) -> None:
        """There is nothing to hand over; unshared: what came is for us alone."""
