"""Sends periodic gossip packets and contacts dead members, which may only be partitioned."""

from math import inf

from agent.core.swim.context import SwimContext
from agent.core.swim.io import SendPacket
from agent.core.swim.messages import Dead, Ping, Place
from agent.core.swim.pushpull import Exchange


class Gossip:
    def __init__(self, context: SwimContext, exchange: Exchange) -> None:
        self._context = context
        self._exchange = exchange
        self.reconnect_at = inf
        self._asked_seq = 0
        self._asked_place: Place = ("", 0)

    def on_wake(self) -> None:
        """A round of gossip: packets full of news for some members, the recently dead among them."""
        context = self._context
        config = context.config
        broadcasts = context.broadcasts
        limit = context.retransmit_limit()
        context.gossiped_at = context.now
        for member in context.members.some(config.gossip_nodes, None, dead_too=True):
            news = broadcasts.fill(config.packet_bytes, limit)
            if not news:
                break
            context.out.append(SendPacket(member.place, tuple(news)))
        more = broadcasts.members.count or broadcasts.users.count
        context.gossip_at = context.now + config.gossip_interval_s if more and (context.members.live or context.members.recent) else inf

    def watch_the_dead(self) -> None:
        """Members died, or none are dead any more: whether to look after them."""
        context = self._context
        if not context.members.dead or context.leaving:
            self.reconnect_at = inf
        elif self.reconnect_at == inf:
            self.reconnect_at = context.now + context.config.reconnect_interval_s * (0.5 + context.uniform())

    def on_reconnect_due(self) -> None:
        """Ask one of the dead, telling it first what is said of it."""
        context = self._context
        self.reconnect_at = context.now + context.config.reconnect_interval_s
        member = context.members.any_dead()
        if member is None:
            return
        node = member.node
        self._asked_seq = context.number()
        self._asked_place = member.place
        context.post(member.place, Dead(node.incarnation, node.name, context.name), Ping(self._asked_seq, node.name, b"", 0, context.name))

    def on_ack(self, seq: int) -> bool:
        """One of the dead answered: tell each other all that we know. It refutes for itself; whoever is with it is found so."""
        if not self._asked_seq or seq != self._asked_seq:
            return False
        self._asked_seq = 0
        self._exchange.sync(self._asked_place)
        return True
