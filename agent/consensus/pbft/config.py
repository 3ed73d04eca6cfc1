"""PBFT limits and timeouts. K, L, h and H are as in Castro and Liskov, OSDI 1999, 4.3."""

from msgspec import Struct

COMMAND_BYTES = 32
"""A generous estimate of the overhead per command."""


class PbftConfig(Struct, frozen=True):
    """`context` identifies the group, epoch and initial state. A signature is valid only in its own context."""

    context: bytes = b""
    epoch: int = 0
    first_term: int = 0
    """The minimum entry term, which is above all terms of the previous epoch."""
    checkpoint_interval: int = 16
    """K: batches between checkpoints."""
    window: int = 64
    """L: batches accepted beyond the last stable checkpoint. It spans four checkpoints so that checkpointing does not stall."""
    max_inflight: int = 8
    """Batches proposed but not yet executed. At this limit, requests queue up and form a larger batch."""
    max_batch_bytes: int = 256 * 1024
    max_batch_requests: int = 256
    max_request_items: int = 1024
    pending_max: int = 64
    """Pending requests per origin. Must be below the deduplication window (`state.NUMBERS`)."""
    request_timeout_s: float = 2.0
    """How long a request may wait before a view change. It doubles with each view that makes no progress."""
    timeout_max_s: float = 60.0
    relay_s: float = 0.5
    """Delay before the origin broadcasts a pending request, so that all replicas monitor the primary (4.1)."""
    status_s: float = 0.2
    """Interval between status messages, which trigger retransmissions. It is five times longer when idle."""
    fetch_s: float = 0.5
    """Timeout before state transfer tries another member."""
    fetch_bytes: int = 256 * 1024
    catch_up_bytes: int = 64 * 1024 * 1024
    """Unverified entries that a lagging replica may buffer. Above this it waits for a snapshot."""
    snapshot_entries: int = 10_000
    """All replicas snapshot at the first checkpoint after this many entries, so that their snapshots match."""
    snapshot_bytes: int = 16 * 1024 * 1024
    """Also after about this many bytes of entries, or the last snapshot's size if that is larger."""
    read_s: float = 0.3
    """Timeout before an undecided read is ordered like a write."""
    reads_max: int = 1024

    def __post_init__(self) -> None:
        if not 0 < self.checkpoint_interval <= self.window // 2:
            raise ValueError(f"checkpoint_interval: {self.checkpoint_interval}, expected 1 to half the window ({self.window})")
        if not 0 < self.pending_max < 256:
            raise ValueError(f"pending_max: {self.pending_max}, expected 1 to 255")
