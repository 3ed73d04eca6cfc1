"""The SWIM core of one member, driven through `step`.

The host must feed verified inputs in arrival order, execute effects in order, call `step(now, Wake())` by `next_wake()` and keep
`now` monotonic.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from agent.cluster.swim.config import SwimConfig
from agent.cluster.swim.context import NACK, QUIET, REAP, RELAY, SUSPICION, Counters, SwimContext
from agent.cluster.swim.io import (
    Broadcast,
    Deliver,
    Effect,
    Input,
    Join,
    Leave,
    PacketIn,
    Remove,
    SendPacket,
    SendUser,
    StreamAnswer,
    StreamFailed,
    StreamReply,
    StreamRequest,
    UpdateMeta,
    Wake,
)
from agent.cluster.swim.members import Member
from agent.cluster.swim.messages import (
    DEAD,
    LEFT,
    Ack,
    Alive,
    Dead,
    Error,
    IndirectPing,
    Message,
    Nack,
    NodeState,
    Ping,
    PushPull,
    Suspect,
    User,
)
from agent.cluster.swim.probe import Prober
from agent.cluster.swim.pushpull import Exchange
from agent.cluster.swim.rules import Rules
from agent.cluster.swim.sizes import PACKED_BYTES, size_of
from agent.core.host_port import Place

ROUNDING_S: Final = 1e-6


class Gossip:
    """Sends periodic gossip packets and contacts dead members, which may only be partitioned."""

    def __init__(self, context: SwimContext, exchange: Exchange) -> None:
        self._context = context
        self._exchange = exchange
        self.reconnect_at = inf
        self._reconnect_seq = 0
        self._reconnect_address: Place = ("", 0)

    def on_wake(self) -> None:
        """Run a gossip round: send queued broadcasts to random members, including recently dead ones."""
        context = self._context
        config = context.config
        broadcasts = context.broadcasts
        limit = context.retransmit_limit()
        context.gossiped_at = context.now
        for member in context.members.some(config.gossip_nodes, None, dead_too=True):
            messages = broadcasts.fill(config.packet_bytes, limit)
            if not messages:
                break
            context.out.append(SendPacket(member.place, tuple(messages)))
        more = broadcasts.members.count or broadcasts.users.count
        context.gossip_at = context.now + config.gossip_interval_s if more and (context.members.live or context.members.recent) else inf

    def update_reconnect_timer(self) -> None:
        """Start or stop the reconnect timer, depending on whether any members are dead."""
        context = self._context
        if not context.members.dead or context.leaving:
            self.reconnect_at = inf
        elif self.reconnect_at == inf:
            self.reconnect_at = context.now + context.config.reconnect_interval_s * (0.5 + context.uniform())

    def on_reconnect_due(self) -> None:
        """Ping a random dead member, preceded by its `Dead` message so that it can refute."""
        context = self._context
        self.reconnect_at = context.now + context.config.reconnect_interval_s
        member = context.members.any_dead()
        if member is None:
            return
        node = member.node
        self._reconnect_seq = context.number()
        self._reconnect_address = member.place
        context.post(
            member.place, Dead(node.incarnation, node.name, context.name), Ping(self._reconnect_seq, node.name, b"", 0, context.name)
        )

    def on_ack(self, seq: int) -> bool:
        """Start a push/pull if a dead member acknowledged the ping. This also rediscovers the rest of its partition."""
        if not self._reconnect_seq or seq != self._reconnect_seq:
            return False
        self._reconnect_seq = 0
        self._exchange.sync(self._reconnect_address)
        return True


def no_objection(_name: str, _meta: bytes) -> str:
    """The default admission rule, which admits every member."""
    return ""


class Swim:
    """The membership protocol for the local member `own`, starting at its incarnation.

    `uniform` returns a random number in [0, 1). `sizer` returns a message's encoded length and is called once per broadcast.
    `app_state()` returns the application's part of a push/pull. `objection(name, meta)` returns the reason to refuse a member, if any.
    """

    def __init__(
        self,
        config: SwimConfig,
        own: NodeState,
        uniform: Callable[[], float],
        now: float,
        sizer: Callable[[Message], int] = size_of,
        app_state: Callable[[], bytes] = bytes,
        objection: Callable[[str, bytes], str] = no_objection,
    ) -> None:
        self._config = config
        self._paused_s = 0.0
        self._leave_deadline = inf
        self._left = False
        context = SwimContext(config, own, uniform, now, sizer)
        self._context = context
        self._rules = Rules(context, objection)
        self._prober = Prober(context, self._rules)
        self._exchange = Exchange(context, self._rules, app_state)
        self._gossip = Gossip(context, self._exchange)
        self._due = self._earliest()

    # -- queries

    @property
    def own(self) -> NodeState:
        return self._context.own.node

    @property
    def counters(self) -> Counters:
        return self._context.counters

    def members_without_datagrams(self) -> list[str]:
        """The live members that keep answering probes only over a stream."""
        names = self._prober.datagram_loss.members(self._context.now)
        return [name for name in names if (node := self.member(name)) is not None and node.state < DEAD]

    @property
    def health(self) -> int:
        """Local health level, from 0 (healthy) to 7."""
        return self._context.awareness.level

    @property
    def queued(self) -> tuple[int, int]:
        """Numbers of queued (membership, application) broadcasts."""
        return self._context.broadcasts.members.count, self._context.broadcasts.users.count

    @property
    def live_count(self) -> int:
        """Number of alive or suspect members, including this one."""
        return self._context.members.count

    def members(self) -> tuple[NodeState, ...]:
        """Return all known members, this one first. The same tuple is returned until `revision` changes."""
        return self._context.members.view()

    def member(self, name: str) -> NodeState | None:
        member = self._context.members.by_name.get(name)
        return None if member is None else member.node

    def rtt_s(self, name: str) -> float:
        """Return the smoothed round-trip time to a member, or 0 if it has not been measured."""
        member = self._context.members.by_name.get(name)
        return 0.0 if member is None else member.rtt_s

    def next_wake(self) -> float:
        """When `step(now, Wake())` is due, in the host's time."""
        return self._due + self._paused_s

    # -- input from the host

    def note_local_health(self, level: int) -> None:
        """Set a minimum health level, 0 to 7, from event-loop lag or CPU throttling. It applies until replaced."""
        self._context.awareness.hint(level)

    def load(self, nodes: Iterable[NodeState]) -> None:
        """Load members saved before a restart, without gossip or events. They learn of this member when it joins."""
        self._context.members.load(nodes, self._context.now)
        self._exchange.spread_start()
        self._due = self._earliest()

    # -- the step

    def step(self, now: float, event: Input) -> tuple[Effect, ...]:
        context = self._context
        own_now = now - self._paused_s
        # A timer may already be overdue by less than the lag threshold. Never move time back before the last step.
        expected = max(self._due, context.now)
        if own_now > expected + self._config.lag_min_s and self._config.lag_forgiven:
            self._exclude_pause(own_now - expected)
            own_now = now - self._paused_s
        assert own_now >= context.now - ROUNDING_S, "time went back"
        if own_now < self._due <= own_now + ROUNDING_S:
            # Adding and subtracting the pause offset causes rounding errors, which could make a wake-up early forever.
            own_now = self._due
        context.now = max(context.now, own_now)
        if isinstance(event, PacketIn):
            self._on_packet(event.source, event.message)
        elif isinstance(event, Wake):
            self._on_wake()
        else:
            self._on_other(event)
        self._due = self._earliest()
        out = context.out
        if not out:
            return ()
        effects = tuple(out)
        out.clear()
        return effects

    def _exclude_pause(self, lag_s: float) -> None:
        """Exclude a process pause from all timers, so that it causes no false suspicions (see `lag_forgiven`)."""
        self._paused_s += lag_s
        self._context.counters.lag_s += lag_s
        if lag_s >= self._config.probe_timeout_s:
            self._context.awareness.apply(1)

    def _earliest(self) -> float:
        context = self._context
        due = self._prober.wake_at
        if context.gossip_at < due:
            due = context.gossip_at
        if self._exchange.wake_at < due:
            due = self._exchange.wake_at
        if self._gossip.reconnect_at < due:
            due = self._gossip.reconnect_at
        if context.timers and context.timers[0][0] < due:
            due = context.timers[0][0]
        return min(due, self._leave_deadline) if context.leaving else due

    def _on_wake(self) -> None:
        context = self._context
        now = context.now
        while (timer := context.due()) is not None:
            self._on_timer(timer[2], timer[3], timer[4])
        if self._prober.wake_at <= now:
            self._prober.on_wake()
        if context.gossip_at <= now:
            self._gossip.on_wake()
        if self._exchange.wake_at <= now:
            self._exchange.on_wake()
        if self._gossip.reconnect_at <= now:
            self._gossip.on_reconnect_due()
        if context.leaving:
            self._check_leave_complete()

    def _on_timer(self, kind: int, name: str, number: int) -> None:
        if kind == SUSPICION:
            self._rules.on_suspicion_due(name)
            self._gossip.update_reconnect_timer()
        elif kind == NACK:
            self._prober.on_nack_due(number)
        elif kind == RELAY:
            self._prober.on_relay_due(number)
        elif kind == QUIET:
            self._rules.on_quiet_due(name)
        else:
            assert kind == REAP
            self._rules.on_reap_due(name)
            self._gossip.update_reconnect_timer()

    def _on_packet(self, source: Place, message: Message) -> None:
        known = True
        if isinstance(message, Ping):
            known = self._prober.on_ping(source, message)
            if known:
                self._exchange.on_ping(source, message.source_node)
        elif isinstance(message, Ack):
            known = self._prober.on_ack(message) or self._gossip.on_ack(message.seq)
        elif isinstance(message, Suspect):
            self._rules.on_suspect(message, source)
        elif isinstance(message, Alive):
            self._rules.on_alive(message)
            self._gossip.update_reconnect_timer()
        elif isinstance(message, Dead):
            self._rules.on_dead(message, asker=source)
            self._gossip.update_reconnect_timer()
        elif isinstance(message, User):
            self._context.out.append(Deliver(source, message.payload))
        elif isinstance(message, IndirectPing):
            known = self._prober.on_indirect_ping(source, message)
        elif isinstance(message, Nack):
            self._prober.on_nack(message)
        else:
            known = False
        if not known:
            self._context.counters.ignored += 1

    def _on_other(self, event: Input) -> None:
        context = self._context
        if isinstance(event, StreamRequest):
            self._on_request(event)
        elif isinstance(event, StreamAnswer):
            if not self._exchange.on_answer(event.stream, event.message) and isinstance(event.message, Ack):
                self._prober.on_stream_ack(event.stream, event.message)
        elif isinstance(event, StreamFailed):
            self._exchange.on_failure(event.stream, event.reason)
        elif isinstance(event, Broadcast):
            context.broadcasts.user(event.key, event.payload, event.foreign)
            context.wake_gossip()
        elif isinstance(event, SendUser):
            self._send_user(event)
        elif isinstance(event, Join):
            self._exchange.join(event.places)
        elif isinstance(event, UpdateMeta):
            self._rules.update_meta(event.meta)
        elif isinstance(event, Remove):
            self._rules.remove(event.node)
        elif isinstance(event, Leave):
            self._leave()
        self._gossip.update_reconnect_timer()

    def _on_request(self, request: StreamRequest) -> None:
        message = request.message
        context = self._context
        if isinstance(message, PushPull):
            self._exchange.on_request(request.stream, message)
        elif isinstance(message, Ping):
            ours = message.node in ("", context.name)
            context.out.append(StreamReply(request.stream, Ack(message.seq) if ours else None))
        elif isinstance(message, User):
            context.out.append(StreamReply(request.stream, None))
            context.out.append(Deliver(request.source, message.payload))
        else:
            context.counters.ignored += 1
            context.out.append(StreamReply(request.stream, Error("not a request")))

    def _send_user(self, send: SendUser) -> None:
        context = self._context
        member: Member | None = context.members.by_name.get(send.node)
        if member is None:
            return
        message = User(send.payload)
        if send.reliable or size_of(message) + PACKED_BYTES > self._config.packet_bytes:
            context.open_stream(member.place, message, answered=False)
        else:
            context.out.append(SendPacket(member.place, (message,)))

    # -- leaving

    def _leave(self) -> None:
        """Broadcast a `Dead` message about this member from itself, and wait for its retransmissions."""
        context = self._context
        if context.leaving:
            return
        context.leaving = True
        self._leave_deadline = context.now + self._config.leave_timeout_s
        incarnation = context.own.node.incarnation
        context.members.set_state(context.own, LEFT, incarnation, context.now)
        context.broadcasts.about(context.name, Dead(incarnation, context.name, context.name))
        context.gossip_at = context.now
        self._gossip.update_reconnect_timer()

    def _check_leave_complete(self) -> None:
        context = self._context
        if self._left:
            return
        if context.now >= self._leave_deadline or not context.members.live or not context.broadcasts.members.count:
            self._left = True
            self._leave_deadline = inf
            context.emit("leave", context.own.node)
