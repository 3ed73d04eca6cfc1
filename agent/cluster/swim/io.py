"""Inputs and effects of the membership core, executed by `transport/driver.py` and the simulator.

The host calls `step(now, input)`, executes the effects in order, and calls `step(now, Wake())` by `next_wake()`. A stream carries one
request and at most one response (in memberlist: push/pull, the fallback ping and user data).
"""

from msgspec import Struct

from agent.cluster.swim.messages import Message, NodeState
from agent.core.host_port import Place


class Wake(Struct, frozen=True, gc=False):
    """The time returned by `next_wake` has been reached."""


class PacketIn(Struct, frozen=True, gc=False):
    """One message from a datagram. The host splits compound messages first."""

    source: Place
    message: Message


class StreamRequest(Struct, frozen=True, gc=False):
    """A request on an inbound stream. The response is a `StreamReply` with the same stream number."""

    stream: int
    source: Place
    message: Message


class StreamAnswer(Struct, frozen=True, gc=False):
    """The response to an `OpenStream`."""

    stream: int
    message: Message


class StreamFailed(Struct, frozen=True, gc=False):
    """An `OpenStream` was refused, broke, timed out or got a malformed response."""

    stream: int
    reason: str


class Join(Struct, frozen=True, gc=False):
    """Join the cluster by a push/pull with each address. Each attempt ends in a `JoinEnded`."""

    places: tuple[Place, ...]


class Leave(Struct, frozen=True, gc=False):
    """Leave gracefully. The host may stop once it gets a `MemberEvent("leave")` about this member."""


class Remove(Struct, frozen=True, gc=False):
    """Mark a dead member as having left, cluster-wide. Has no effect on a member that is not dead."""

    node: str


class UpdateMeta(Struct, frozen=True, gc=False):
    """Replace this member's metadata. Raises ValueError above `meta_bytes_max`."""

    meta: bytes


class Broadcast(Struct, frozen=True, gc=False):
    """Send a payload to random members, with the same retransmit limit as membership updates.

    It is not forwarded automatically. Receivers get a `Deliver` and rebroadcast it if needed, as in memberlist and Serf. A non-empty `key`
    replaces a queued broadcast with the same key. `foreign` omits our marker, for members that run another program (see
    `serf.py`). Raises ValueError if the payload does not fit a packet.
    """

    payload: bytes
    key: str = ""
    foreign: bool = False


class SendUser(Struct, frozen=True, gc=False):
    """Send a payload to one member, over a stream if `reliable` or too large for a packet. Unknown names are counted and dropped."""

    node: str
    payload: bytes
    reliable: bool = False


Input = Wake | PacketIn | StreamRequest | StreamAnswer | StreamFailed | Join | Leave | Remove | UpdateMeta | Broadcast | SendUser


class SendPacket(Struct, frozen=True, gc=False):
    """One datagram; more than one message makes a compound. The core keeps it within the packet budget."""

    to: Place
    messages: tuple[Message, ...]


class OpenStream(Struct, frozen=True, gc=False):
    """Send a request over a new stream. Unless a response is expected (`answered`), close it after the request."""

    stream: int
    to: Place
    message: Message
    answered: bool
    timeout_s: float


class StreamReply(Struct, frozen=True, gc=False):
    """Respond to a `StreamRequest` and close the stream. None closes it without a response."""

    stream: int
    message: Message | None


class MemberEvent(Struct, frozen=True, gc=False):
    """A member list change. `kind` is join, update, suspect, refute, fail, leave, reap, conflict or refuse.

    Events about this member itself are refute (it refuted an accusation), leave (it has left) and conflict (another claims its name).
    """

    kind: str
    member: NodeState
    detail: str = ""


class Deliver(Struct, frozen=True, gc=False):
    """An application message was received. `source` is the sender's address, which does not authenticate it."""

    source: Place
    payload: bytes


class MergeState(Struct, frozen=True, gc=False):
    """A peer's application state from a push/pull. `join` marks a join, and `asked` means that this member initiated the exchange."""

    payload: bytes
    join: bool
    asked: bool = False


class JoinEnded(Struct, frozen=True, gc=False):
    """The result of a `Join` for one address. `reason` is empty on success."""

    place: Place
    reason: str = ""


Effect = SendPacket | OpenStream | StreamReply | MemberEvent | Deliver | MergeState | JoinEnded
