"""Sends periodic gossip packets and contacts dead members, which may only be partitioned."""

from math import inf

from agent.cluster.swim.context import SwimContext
from agent.cluster.swim.io import SendPacket
from agent.cluster.swim.messages import Dead, Ping
from agent.cluster.swim.pushpull import Exchange
from agent.core.host_port import Place


class Gossip:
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
