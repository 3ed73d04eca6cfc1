"""Checks that this agent owns a request's shard, and otherwise relays the request to the owner or rejects it.

A relayed request travels unchanged, and the owner treats it as if the client had called there. Its `X-Pilotfish-Shard` names the client and
the caller's identity, which an owner believes only from the hosts that the shard map lists.
"""

from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.proxy import flags
from agent.proxy.authorization import Peer
from agent.proxy.cache.lookup import start_forward
from agent.proxy.callers import caller_of
from agent.proxy.exchange import Exchange
from agent.proxy.listener_context import INGRESS
from agent.proxy.reply import Downstream, Relayer
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import RouteTable
from agent.proxy.shards.reconnect import RelayedSocket
from agent.proxy.shards.shard_set import FIELD, OWNERS, ShardHeader, ShardUse, shard_header
from agent.proxy.shards.ticket import Ticket

_PLAIN: Final = (b"Content-Type", b"text/plain; charset=utf-8")
_NO_STORE: Final = (b"Cache-Control", b"no-store")
_ROUTE: Final = RouteTable({OWNERS: Service()}).services[OWNERS].default
"""Has no rules, because the owner applies the application's."""


def refuse_unless_owner(exchange: Exchange, use: ShardUse) -> bool:
    """Compute the request's slot. On an owner's agent that may not serve it, relay or reject it, and return True."""
    slot = use.slot(exchange.head, caller_of(exchange))
    exchange.hash_key = slot
    if slot < 0:
        return False
    if not use.owner:
        return False
    shards = use.shards
    if shards.left and ShardHeader(exchange.head.get(b"x-pilotfish-shard") or b"").name == shards.left:
        make_sender_wait(exchange)  # for the map in which this instance owns nothing
        return True
    shards.counts[slot] = shards.counts.get(slot, 0) + 1
    table = shards.table
    if table is not None:
        shard = table.of_slot[slot]
        if use.serves(exchange.head, slot, exchange.path.now) and not _sender_has_newer_map(exchange, slot, shard.generation):
            if not shards.affinity or (shard.mine and len(exchange.head.upgrade) > 0):
                Ticket(shards, slot, exchange).hold()
            return False
    if not try_relay(exchange, use, slot):
        send_elsewhere(exchange, use, slot)
    return True


def _sender_has_newer_map(exchange: Exchange, slot: int, generation: int) -> bool:
    """Return whether the sender's map has a newer generation of the slice."""
    if not exchange.head.flags & f.SHARD:
        return False
    sent = ShardHeader(exchange.head.get(b"x-pilotfish-shard") or b"")
    return sent.slot == slot and sent.generation > generation


def send_elsewhere(exchange: Exchange, use: ShardUse, slot: int) -> None:
    """Respond with 421, which makes a calling agent follow the owner or wait for a newer map."""
    use.shards.refused += 1
    value = shard_header(use.shards, slot)
    text = b"This instance does not answer for the shard of this key: " + value + b"\n"
    exchange.answer(421, [(FIELD, value), _NO_STORE, _PLAIN], text, flags.SHARD_ELSEWHERE)


def make_sender_wait(exchange: Exchange) -> None:
    """Respond with a 421 that names no owner."""
    exchange.answer(421, [(FIELD, b";version=0"), _NO_STORE], b"", flags.SHARD_ELSEWHERE)


# -- at the instance that the client called


def try_relay_on_arrival(exchange: Exchange, use: ShardUse) -> bool:
    """Relay before plugins and limits run, so that they see the request once, at its owner."""
    if exchange.listener_context.kind != INGRESS or exchange.plan.target is None:
        return False
    slot = use.slot(exchange.head, caller_of(exchange))
    if slot < 0:
        return False
    table = use.shards.table
    if use.shards.affinity and table is not None:
        return not table.of_slot[slot].mine and not exchange.head.flags & f.SHARD and try_relay(exchange, use, slot)
    return not use.serves(exchange.head, slot, exchange.path.now) and try_relay(exchange, use, slot)


def try_relay(exchange: Exchange, use: ShardUse, slot: int) -> bool:
    """Relay the request, unless its sender routes by the same map and can find the owner itself."""
    path, head, table = exchange.path, exchange.authorized_head, use.shards.table
    if exchange.connection.relayer is not None or (table is not None and not table.relayers):
        return False
    if head.flags & f.SHARD and (use.is_held(head) or ShardHeader(head.get(b"x-pilotfish-shard") or b"").slot == slot):
        return False
    if OWNERS not in path.shard_uses or (exchange.destination is not None and exchange.destination.decision.is_body_replaced):
        return False
    policy = path.policy_for(_ROUTE, OWNERS)
    exchange.head, exchange.destination, exchange.rewritten = head, None, None
    exchange.hash_key = slot
    exchange.count_for(policy)
    if len(head.upgrade) > 0:
        RelayedSocket(use.shards, exchange).hold()
    start_forward(exchange, policy)
    return True


# -- at the owner


def take_over_client(connection: Downstream, head: RequestHead, use: ShardUse | None) -> RequestHead:
    """Make the client of a relayed request the connection's client, or restore the connection's own. Returns the head to use."""
    relayer = connection.relayer
    if relayer is not None:
        connection.client, connection.peer, connection.relayer = relayer.address, relayer.peer, None
    claim = ShardHeader(head.get(b"x-pilotfish-shard") or b"")
    if claim.client is None or connection.listener_context.kind != INGRESS:
        return head
    peer = connection.peer
    table = use.shards.table if use is not None else None
    is_known = table is not None and connection.client.removeprefix(b"::ffff:") in table.relayers
    connection.relayer = Relayer(connection.client, peer, not is_known and (table is None or claim.version > table.version))
    if peer is not None:
        identity = claim.caller if is_known and _shares_namespace(connection, peer) else ""
        address = claim.client.decode("latin-1") if is_known else peer.address
        connection.peer = Peer(identity, address, peer.port, claim.is_https if is_known else peer.https)
    if is_known:
        connection.client = claim.client
        return head
    return head.with_fields([field for field in head.fields if not field.flags & f.FORWARDED])


def _shares_namespace(connection: Downstream, peer: Peer) -> bool:
    workload = connection.path.connector.workload
    return workload is not None and peer.identity != "" and peer.identity.rpartition("/")[0] == workload.identity.rpartition("/")[0]


def try_defer(exchange: Exchange, relayer: Relayer) -> bool:
    """Make an unknown relayer try again, if its map is newer and may list it."""
    if relayer.is_ahead:
        make_sender_wait(exchange)
    return relayer.is_ahead
