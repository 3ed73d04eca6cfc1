"""Brings the application's open WebSockets under a shard key that was added or changed after they opened."""

from agent.fleet.shards.requests import OwnedRequests
from agent.proxy.callers import caller_of
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.exchange import Exchange
from agent.proxy.shards.reconnect import UnkeyedSocket
from agent.proxy.shards.shard_set import ShardUse
from agent.proxy.shards.ticket import Ticket


def follow_frames(exchange: Exchange) -> None:
    """Call when the application accepts an upgrade. A Close frame can only be sent at a known boundary between messages."""
    if exchange.tunnel_filter is None and exchange.head.upgrade.lower() == b"websocket":
        exchange.tunnel_filter = UnkeyedSocket()


def rekey_sockets(connections: list[object], use: ShardUse, requests: OwnedRequests, now: float) -> None:
    """Give each open WebSocket the slot of its current key. `requests` then closes those whose slot has another owner."""
    for connection in connections:
        if isinstance(connection, ClientConnection) and connection.exchange is not None:
            _rekey(connection.exchange, use)
    requests.on_new_map(now)


def _rekey(exchange: Exchange, use: ShardUse) -> None:
    follower = exchange.tunnel_filter
    if exchange.over or not isinstance(follower, Ticket | UnkeyedSocket):
        return
    slot = use.slot(exchange.head, caller_of(exchange))
    if slot < 0:
        return
    if isinstance(follower, UnkeyedSocket):
        Ticket(use.shards, slot, exchange).hold()
    elif follower.shards is use.shards:  # otherwise it ends when this agent leaves its set
        follower.slot = slot
