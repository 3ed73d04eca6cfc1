"""The peer cache's client protocol and result type."""

from typing import Final, Protocol

from msgspec import Struct

NO_PEERS: Final = 100
"""A client-side outcome: there are no peers. `agent.cache.peers.core.leases` defines the owner's outcomes."""
NO_RESPONSE: Final = 101
"""A client-side outcome: no peer responded."""


class Outcome(Struct, frozen=True, gc=False):
    """The result of a peer lookup.

    - FOUND: `peer` returned `body`. Add `shift_s` to its times to convert them to the local clock.
    - LEASED: load the value, then call `offer` or `release`.
    - PASS: load it without sharing.
    - Otherwise: load it, with as few concurrent loads as possible.
    """

    kind: int
    peer: str = ""
    body: bytes = b""
    shift_s: float = 0.0
    token: int = 0
    before: int = 0
    """With LEASED, the token of a previous holder that delivered nothing, or 0."""


class PeerCacheClient(Protocol):
    """A client of the cache shared between agents (`agent.cache.peers.service`). Its methods never raise."""

    async def fill(self, space: str, key: bytes, wait_s: float) -> Outcome:
        """Request the value or a fill lease from the key's owner, waiting while another agent loads it."""

    async def lookup(self, peer: str, space: str, key: bytes) -> Outcome:
        """Look up the key at a specific peer."""

    async def lookup_at_owner(self, space: str, key: bytes) -> Outcome:
        """Look up the key at its owner. Any outcome other than FOUND is a miss."""

    async def find_records(self, space: str, key: bytes, decided: bytes, *, everywhere: bool) -> list[bytes] | None:
        """Return the key's records at the peers near its owner or at all of them, or None if one did not respond."""

    async def copy_record(self, space: str, key: bytes, record: bytes) -> None:
        """Copy a conditional write to the key's owner and its successors."""

    def offer(self, outcome: Outcome, space: str, key: bytes, body: bytes) -> None:
        """Complete a lease with the loaded value."""

    def offer_to_owner(self, space: str, key: bytes, body: bytes) -> None:
        """Send the key's owner a value that was obtained without a lease."""

    def release(self, outcome: Outcome, space: str, key: bytes, *, unshared: bool) -> None:
        """Release a lease without a value. `unshared` means that the result cannot be shared."""
