"""State shared by all state machine parts: time, limits, tokens, leases and change subscriptions."""

from typing import Final, Protocol

from agent.consensus.machine.config import Limits

NEVER_MS: Final = 9_007_199_254_740_991


class LeaseOperations(Protocol):
    """The lease operations available to other parts."""

    last: int
    """The last ID issued. IDs are never reused."""

    def grant_error(self, ttl_ms: int) -> tuple[str, object]:
        """Return (error, detail) if such a lease cannot be granted. Otherwise the error is empty."""

    def grant(self, ttl_ms: int, own: bool = False) -> int:
        """Grant a lease and return its ID. Check `grant_error` first. `own` ties the lease to a single key."""

    def rise(self, last: int) -> None:
        """Issue only IDs above `last` from now on."""

    def alive(self, lease: int) -> bool:
        """Whether the lease exists."""

    def drop(self, lease: int) -> None:
        """Remove a single-key lease after its key was deleted or changed lease."""


class SharedState:
    """Per-machine shared state. Times are machine time in ms."""

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.index = 0
        self.time_ms = 0
        self.revision = 0
        """Key-value revision, incremented by each command that changes a key."""
        self.origin = 0
        """The revision that the group began with (`Store.begin`)."""
        self.fence = 0
        """The last fencing token issued. All locks and elections share this counter, so tokens always increase."""
        self.due_ms = NEVER_MS
        """A lower bound on the next expiry time."""
        self.leases: LeaseOperations
        self.keys_deleted = 0
        """Number of keys deleted with the most recently ended lease."""
        self.watched = False
        """Whether a consumer drains `touched` regularly."""
        self.touched: set[tuple[str, bytes]] = set()
        """(part, name) of locks, elections, counters and barriers that have changed."""

    def until(self, at_ms: int) -> None:
        """Schedule an expiry check no later than `at_ms`."""
        if at_ms < self.due_ms:
            self.due_ms = at_ms

    def touch(self, part: str, name: bytes) -> None:
        if self.watched:
            self.touched.add((part, name))

    def next_token(self) -> int:
        self.fence += 1
        return self.fence
