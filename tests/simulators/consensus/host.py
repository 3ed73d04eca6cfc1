"""A simulated machine with one replica, and its durable and volatile state."""

from collections import deque
from collections.abc import Callable
from math import inf

from msgspec import Struct

from agent.consensus.machine.machine import Machine
from agent.consensus.replica.io import Input, Persist, Replica
from agent.consensus.replica.log import Members, SnapshotMeta
from tests.simulators.consensus.store import Store


class Response(Struct, frozen=True, gc=False):
    """A response to a client. `status` is ok or an error, in which case the command's outcome is unknown.

    `index` is a write's log index, or the applied index that a read saw.
    """

    status: str
    value: object = None
    index: int = 0


Reply = Callable[[Response], None]


class Waiter(Struct, frozen=True):
    """A pending command or read."""

    reply: Reply
    asked: float = 0.0
    """Request time on the host's clock."""
    query: object = None


class Host:
    """A simulated machine. `life` increments on each crash and restart, which cancels earlier scheduled work."""

    __slots__ = (
        "applied",
        "applied_members",
        "applied_term",
        "clock_offset",
        "clock_rate",
        "core",
        "disk_factor",
        "epoch",
        "fresh_since",
        "gathered",
        "inbox",
        "index",
        "inputs",
        "last_now",
        "last_snapshot",
        "lead_since",
        "lead_time_ms",
        "life",
        "machine",
        "members",
        "members_before",
        "name",
        "paused",
        "peer",
        "places",
        "queue",
        "role",
        "snapshotting",
        "stepping",
        "store",
        "term",
        "ticket",
        "tickets",
        "unapplied_reads",
        "up",
        "wake_at",
        "writable",
        "writing",
        "writing_since",
    )

    def __init__(self, index: int, store: Store) -> None:
        self.index = index
        self.name = f"node-{index}"
        self.store = store
        self.life = 0
        self.peer = 0
        """The member ID, which changes when the log is wiped."""
        self.clock_offset = 0.0
        self.clock_rate = 1.0
        self.disk_factor = 1.0
        """Multiplier on disk latency."""
        self.up = False
        self.clear()

    def clear(self) -> None:
        """Discard the volatile state."""
        self.core: Replica | None = None
        self.machine: Machine | None = None
        self.members = Members()
        self.members_before = Members()
        self.lead_since = 0.0
        """Local time at which the state machine's time was `lead_time_ms`. A leader's command timestamps advance from there."""
        self.lead_time_ms = 0
        self.role = "follower"
        self.term = 0
        self.paused = False
        self.applied = 0
        self.applied_term = 0
        self.applied_members = Members()
        self.epoch = 0
        self.last_snapshot = 0
        self.snapshotting = False
        self.stepping = False
        self.inputs: deque[Input] = deque()
        self.inbox: deque[tuple[Callable[..., None], tuple[object, ...]]] = deque()
        """Callbacks deferred while the process is paused."""
        self.queue: list[Persist | SnapshotMeta] = []
        """Writes waiting for the disk writer."""
        self.writing = False
        self.writing_since = 0.0
        self.ticket = 0
        self.tickets: dict[int, Waiter] = {}
        self.places: dict[int, tuple[int, Waiter]] = {}
        """Log index → (term, waiter) of each pending command."""
        self.gathered: list[tuple[int, bytes]] = []
        self.unapplied_reads: list[tuple[int, Waiter]] = []
        self.fresh_since = -inf
        self.wake_at = inf
        self.last_now = -inf
        """The last time passed to the replica."""

    def next_ticket(self, waiting: Waiter) -> int:
        self.ticket += 1
        self.tickets[self.ticket] = waiting
        return self.ticket

    def machine_time(self, now: float) -> int:
        """Return the timestamp for a new command, in milliseconds."""
        return self.lead_time_ms + int((now - self.lead_since) * 1000.0)

    def resume_from(self, meta: SnapshotMeta) -> None:
        """Set the applied position to that of a snapshot."""
        self.applied = self.last_snapshot = meta.index
        self.applied_term = meta.term
        self.applied_members = meta.members
        self.epoch = meta.epoch
