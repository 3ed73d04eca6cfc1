"""Inputs and effects of the gossip core. Members are identified by name; the host resolves addresses."""

from msgspec import Struct

from agent.cluster.gossip.messages import Invalidation, Stream


class Wake(Struct, frozen=True, gc=False):
    """The time returned by `next_wake` has been reached."""


class MemberUp(Struct, frozen=True, gc=False):
    """A member joined, refuted a suspicion or was updated."""

    name: str


class MemberGone(Struct, frozen=True, gc=False):
    """A member left, failed or was reaped."""

    name: str


class Received(Struct, frozen=True, gc=False):
    """A user message arrived by broadcast, packet or stream."""

    payload: bytes


class PushPullIn(Struct, frozen=True, gc=False):
    """The user part of a push/pull. `join` marks the response to our join, which describes the state before we cached anything."""

    payload: bytes
    join: bool = False


class Publish(Struct, frozen=True):
    """Set (bytes) or delete (None) local keys. `urgent` spreads them without waiting for an exchange, and is for rare changes."""

    items: tuple[tuple[str, bytes | None], ...]
    urgent: bool = False


class Invalidate(Struct, frozen=True):
    """Purge the target on all members, or revalidate it if `soft`. The host has already done so locally.

    `request` is the host's ID, echoed in `Issued` and `PurgeAnswer`. `wait_s` is the timeout for all acknowledgements, or 0 not to wait.
    `after` is the caller's causal context. Kind `fence` purges nothing, and an acknowledgement only confirms `after`.
    """

    request: int
    kind: str
    host: bytes = b""
    value: bytes = b""
    soft: bool = False
    wait_s: float = 0.0
    after: tuple[Stream, ...] = ()


class Backfill(Struct, frozen=True):
    """Fetch sequence numbers of a stream that were skipped on joining."""

    origin: str
    generation: int
    sequences: tuple[int, ...]


Input = Wake | MemberUp | MemberGone | Received | PushPullIn | Publish | Invalidate | Backfill


class SendPacket(Struct, frozen=True, gc=False):
    """Send the payload immediately as one datagram to each member."""

    to: tuple[str, ...]
    payload: bytes


class Broadcast(Struct, frozen=True, gc=False):
    """Queue a membership broadcast, which goes to O(log n) random members.

    The membership layer does not forward it, so each member rebroadcasts it on first receipt.
    """

    payload: bytes


class SendStream(Struct, frozen=True, gc=False):
    """Send a payload that is too large for packets over a stream."""

    to: str
    payload: bytes


class Changed(Struct, frozen=True, gc=False):
    """Another node's key changed. A `value` of None means deleted."""

    node: str
    key: str
    value: bytes | None


class NodeForgotten(Struct, frozen=True, gc=False):
    """The node and all its keys were removed."""

    node: str


class Apply(Struct, frozen=True, gc=False):
    """Apply another agent's invalidation. Each is delivered once, in any order, and is idempotent."""

    invalidation: Invalidation


class MarkStale(Struct, frozen=True, gc=False):
    """Invalidations were lost, so entries requested from upstream before `older_than` must be revalidated.

    The time is on the host's clock, like `now`. A non-empty `hosts` limits the scope.
    """

    older_than: float
    origin: str
    reason: str
    hosts: tuple[bytes, ...] = ()
    is_join: bool = False
    """The invalidations are from before this member joined."""


class Issued(Struct, frozen=True):
    """A local invalidation got its sequence number. `context` includes it, and is what the caller passes on as `after`."""

    request: int
    sequence: int
    context: tuple[Stream, ...]


class PurgeAnswer(Struct, frozen=True):
    """Acknowledgements out of `total` live members, including this one. `early` members applied it but lack its predecessors."""

    request: int
    acked: int
    total: int
    missing: tuple[str, ...]
    early: tuple[str, ...] = ()


Effect = SendPacket | Broadcast | SendStream | Changed | NodeForgotten | Apply | MarkStale | Issued | PurgeAnswer
