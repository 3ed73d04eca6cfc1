"""Failure detection: one member is probed each interval, directly, then through others and over a stream, then suspected.

SWIM sections 3.1 and 4.3, with Lifeguard's local health awareness, nacks and buddy notification.
"""

from collections import deque
from math import inf
from typing import Final, NamedTuple

from agent.cluster.swim.context import NACK, RELAY, SwimContext
from agent.cluster.swim.io import SendPacket
from agent.cluster.swim.members import Member, place_of
from agent.cluster.swim.messages import SUSPECT, Ack, IndirectPing, Nack, Ping, Suspect
from agent.cluster.swim.rules import Rules
from agent.core.host_port import Place

NACK_SHARE: Final = 0.8
"""Fraction of the probe timeout after which a relay sends a nack, so that it arrives before the prober gives up (Lifeguard)."""
NACK_PROTOCOL: Final = 4
"""The first memberlist protocol version that supports nacks."""
RTT_WEIGHT: Final = 0.25
PROBES_MIN: Final = 3
PROBES_KEPT: Final = 32
LATE_S: Final = 2.0
"""A member that was merely busy acknowledges the datagram within this time."""
FORGET_S: Final = 120.0


class _StreamOnlyProbe(NamedTuple):
    member: str
    seq: int
    at: float


class DatagramLoss:
    """Finds the members that answer probes over TCP but not over UDP. They stay alive, while gossip does not reach them."""

    def __init__(self) -> None:
        self._probes: deque[_StreamOnlyProbe] = deque(maxlen=PROBES_KEPT)

    def on_stream_only(self, member: str, seq: int, now: float) -> None:
        self._probes.append(_StreamOnlyProbe(member, seq, now))

    def on_datagram_ack(self, member: str) -> None:
        if self._probes:
            self._probes = deque((probe for probe in self._probes if probe.member != member), PROBES_KEPT)

    def on_late_ack(self, seq: int) -> None:
        for member in [probe.member for probe in self._probes if probe.seq == seq]:
            self.on_datagram_ack(member)

    def members(self, now: float) -> list[str]:
        names = [probe.member for probe in self._probes if LATE_S <= now - probe.at < FORGET_S]
        return sorted(set(names)) if len(names) >= PROBES_MIN else []


class Probe:
    """The probe in flight."""

    __slots__ = ("deadline", "end", "indirect", "member", "nacks", "nacks_due", "place", "sent_at", "seq", "stream")

    def __init__(self, member: Member, seq: int, now: float, timeout_s: float, end: float) -> None:
        self.member = member
        self.place = member.place
        self.seq = seq
        self.sent_at = now
        self.deadline = now + timeout_s
        self.end = end
        self.indirect = False
        self.stream = 0
        self.nacks_due = 0
        self.nacks = 0


class Relay:
    """A ping that we send for another member."""

    __slots__ = ("nack", "origin", "seq")

    def __init__(self, origin: Place, seq: int, nack: bool) -> None:
        self.origin = origin
        self.seq = seq
        self.nack = nack


class Prober:
    def __init__(self, context: SwimContext, rules: Rules) -> None:
        self._context = context
        self._rules = rules
        self._probe: Probe | None = None
        self._relays: dict[int, Relay] = {}
        self.datagram_loss = DatagramLoss()
        # Members that start together must not probe together.
        self.wake_at = context.now + context.uniform() * context.config.probe_interval_s
        self._next_at = self.wake_at

    def on_wake(self) -> None:
        """Advance the current probe to its next stage, or start a new one."""
        now = self._context.now
        probe = self._probe
        if probe is not None and probe.deadline <= now and not probe.indirect:
            self._probe_indirectly(probe)
        # As in memberlist, a wake-up after the probe's end fails it immediately. Pauses excluded by `lag_forgiven` never get here.
        if probe is not None and probe.deadline <= now:
            self._probe = None
            self._fail(probe)
        if self._next_at <= now:
            self._begin()
        probe = self._probe
        self.wake_at = self._next_at if probe is None else min(probe.deadline, self._next_at)

    def _begin(self) -> None:
        context = self._context
        config = context.config
        if context.leaving:
            self._next_at = inf
            return
        multiplier = 1 + context.awareness.level
        interval_s = config.probe_interval_s * multiplier
        self._next_at = context.now + interval_s
        assert self._probe is None
        member = context.members.next_target()
        if member is None:
            return
        timeout_s = config.probe_timeout_s * multiplier
        probe = Probe(member, context.number(), context.now, timeout_s, self._next_at)
        self._probe = probe
        context.counters.probes += 1
        self._ping(member, probe.seq)

    def _ping(self, member: Member, seq: int) -> None:
        context = self._context
        node = member.node
        ping = Ping(seq, node.name, b"", 0, context.name)
        if node.state == SUSPECT and context.config.buddy:
            # Put the suspicion first, so that the ack already carries the refutation.
            context.post(member.place, Suspect(node.incarnation, node.name, context.name), ping)
        else:
            context.post(member.place, ping)

    def _probe_indirectly(self, probe: Probe) -> None:
        """Start indirect and stream probes after the direct ping timed out."""
        context = self._context
        config = context.config
        probe.indirect = True
        probe.deadline = probe.end
        context.counters.probes_indirect += 1
        node = probe.member.node
        for peer in context.members.some(config.indirect_checks, probe.member):
            nack = config.nacks and peer.node.versions[1] >= NACK_PROTOCOL
            probe.nacks_due += nack
            context.post(peer.place, IndirectPing(probe.seq, node.address, node.port, node.name, nack, b"", 0, context.name))
        if config.stream_probe:
            timeout_s = max(0.001, probe.end - context.now)
            probe.stream = context.open_stream(probe.place, Ping(probe.seq, node.name, b"", 0, context.name), timeout_s=timeout_s)

    def _fail(self, probe: Probe) -> None:
        """Suspect the target after all probes failed."""
        context = self._context
        context.counters.probes_failed += 1
        missed = probe.nacks_due - probe.nacks
        if probe.nacks_due:
            # Missing nacks suggest that the problem is local (Lifeguard).
            context.awareness.apply(missed)
        else:
            context.awareness.apply(1)
        node = probe.member.node
        self._rules.on_suspect(Suspect(node.incarnation, node.name, context.name))

    def on_ack(self, ack: Ack) -> bool:
        """Handle an ack and return whether it matched a probe or relay."""
        probe = self._probe
        if probe is not None and probe.seq == ack.seq:
            delay_s = self._context.now - probe.sent_at
            if not probe.indirect:
                member = probe.member
                member.rtt_s += (delay_s - member.rtt_s) * (RTT_WEIGHT if member.rtt_s else 1.0)
            self.datagram_loss.on_datagram_ack(probe.member.node.name)
            self._succeed(-1)
            return True
        relay = self._relays.pop(ack.seq, None)
        if relay is None:
            self.datagram_loss.on_late_ack(ack.seq)
            return False
        self._context.post(relay.origin, Ack(relay.seq))
        return True

    def on_nack(self, nack: Nack) -> None:
        probe = self._probe
        if probe is not None and probe.seq == nack.seq and probe.nacks < probe.nacks_due:
            probe.nacks += 1

    def on_stream_ack(self, stream: int, ack: Ack) -> None:
        """Complete a probe over the stream. Datagrams failed, so local health does not improve."""
        probe = self._probe
        if probe is not None and probe.stream == stream and probe.seq == ack.seq:
            self._context.counters.probes_stream += 1
            self.datagram_loss.on_stream_only(probe.member.node.name, probe.seq, self._context.now)
            self._succeed(0)

    def _succeed(self, delta: int) -> None:
        self._context.awareness.apply(delta)
        self._probe = None
        self.wake_at = self._next_at

    def on_ping(self, source: Place, ping: Ping) -> bool:
        """Acknowledge a ping, unless it names another member, which may have had this address before."""
        context = self._context
        if ping.node and ping.node != context.name:
            return False
        accusation = self._rules.accusation(ping.source_node) if ping.source_node else None
        if accusation is None:
            context.post(source, Ack(ping.seq))
        else:
            context.post(source, accusation, Ack(ping.seq))
        return True

    def on_indirect_ping(self, source: Place, request: IndirectPing) -> bool:
        """Relay a ping, unless the relay limit is reached or the address is invalid."""
        context = self._context
        config = context.config
        if len(self._relays) >= config.relays_max or len(request.target) not in (4, 16):
            return False
        seq = context.number()
        self._relays[seq] = Relay(source, request.seq, request.nack)
        context.schedule(context.now + config.probe_timeout_s * NACK_SHARE, NACK, "", seq)
        context.schedule(context.now + config.probe_interval_s, RELAY, "", seq)
        target = context.members.by_name.get(request.node)
        if target is not None and target is not context.own and target.node.address == request.target and target.node.port == request.port:
            self._ping(target, seq)
        else:
            context.post(place_of(request.target, request.port), Ping(seq, request.node, b"", 0, context.name))
        return True

    def on_nack_due(self, number: int) -> None:
        relay = self._relays.get(number)
        if relay is not None and relay.nack:
            self._context.out.append(SendPacket(relay.origin, (Nack(relay.seq),)))

    def on_relay_due(self, number: int) -> None:
        self._relays.pop(number, None)
