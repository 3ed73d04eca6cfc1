"""State machine limits. They are replicated state, set by `machine.limits`, so all replicas enforce the same values."""

from msgspec import Struct


class Limits(Struct, frozen=True, array_like=True, gc=False):
    """Size limits. A command that exceeds one fails with `too_large` or `full` and changes nothing."""

    key_bytes: int = 1_024
    """Also applies to the names of locks, elections, counters and barriers."""
    value_bytes: int = 1_048_576
    keys: int = 1_000_000
    store_bytes: int = 512 * 1_048_576
    """Total size of keys and values."""
    history_events: int = 65_536
    """Events retained for resuming watches."""
    history_bytes: int = 64 * 1_048_576
    txn_operations: int = 128
    range_items: int = 1_000
    range_bytes: int = 1_048_576
    """Size at which a range response is truncated and reports more results."""
    leases: int = 200_000
    lease_ttl_ms_max: int = 30 * 86_400_000
    lease_ttl_ms_min: int = 100
    sessions: int = 20_000
    session_ttl_ms_max: int = 86_400_000
    session_window_max: int = 8_192
    windows: int = 4_000_000
    """Sum of all session windows."""
    session_bytes: int = 262_144
    """Size of stored outcomes per session. The oldest are evicted first."""
    idempotency_keys: int = 200_000
    idempotency_ttl_ms_max: int = 86_400_000
    seats: int = 100_000
    """Number of locks and, separately, of elections."""
    waiters: int = 1_024
    """Per lock or election."""
    owner_bytes: int = 256
    counters: int = 100_000
    barriers: int = 10_000
    parties: int = 1_024
    """Per barrier."""
    lease_keys: int = 4_096
    """Keys per lease. Bounds the work done when a lease ends."""
    lease_seats: int = 4_096
    """Locks and, separately, elections that one lease may hold or wait for."""
