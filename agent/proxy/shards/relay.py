"""Checks that this agent owns a request's shard, and otherwise relays the request to the owner or rejects it.

A relayed request travels unchanged, and the owner treats it as if the client had called there. Its `X-Pilotfish-Shard` names the client and
the caller's identity, which an owner believes only from the hosts that the shard map lists.

If a plugin supplies the key, as `auth` does, the owner is known only after the plugins have run. They then stay with the request at this
agent, which checks the body, filters the response and sends their verdict along. The owner applies that in place of its own plugins.
While some instance would not, as in an upgrade, the request is relayed as it has arrived, or in affinity mode not at all.
"""

from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.proxy import flags
from agent.proxy.authorization import Peer
from agent.proxy.callers import caller_of
from agent.proxy.destination import Destination
from agent.proxy.exchange import Exchange
from agent.proxy.listener_context import INGRESS
from agent.proxy.plugins.verdict import encode_verdict
from agent.proxy.reply import Downstream, Relayer
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import RouteTable, RouteTarget
from agent.proxy.shards.forward import ShardForward, forward_of
from agent.proxy.shards.reconnect import RelayedSocket
from agent.proxy.shards.shard_set import FIELD, OWNERS, ShardHeader, ShardUse, shard_header
from agent.proxy.shards.ticket import Ticket
from agent.proxy.upstream.wire import upstream_wire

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


def slot_to_relay(exchange: Exchange, destination: Destination) -> int:
    """Return the slot of a request that the plugins have admitted, if it is to be relayed. Otherwise return -1."""
    use, head = destination.policy.shards, destination.decision.head
    if use is None or not use.owner or destination.refusal is not None:
        return -1
    slot, table = use.slot(head, caller_of(exchange)), use.shards.table
    if slot < 0:
        return -1
    if use.shards.affinity and table is not None:
        is_elsewhere = not table.of_slot[slot].mine and can_send_verdict(exchange)
    else:
        is_elsewhere = not use.serves(head, slot, exchange.path.now)
    return slot if is_elsewhere and _may_relay(exchange, use, slot, destination) else -1


def can_send_verdict(exchange: Exchange) -> bool:
    """Return whether every instance would follow this agent's verdict on the request."""
    use = exchange.path.owned_shards
    table = use.shards.table if use is not None else None
    if table is None or exchange.plugin_state is None or exchange.listener_context.kind != INGRESS:
        return False
    return table.has_same_plugins and exchange.path.plugins.seal.key in table.relay_keys


def try_relay(exchange: Exchange, use: ShardUse, slot: int) -> bool:
    may_relay = _may_relay(exchange, use, slot, exchange.destination)
    if may_relay:
        relay(exchange, use, slot, exchange.destination)
    return may_relay


def _may_relay(exchange: Exchange, use: ShardUse, slot: int, destination: Destination | None) -> bool:
    """A sender that routes by the same map can find the owner itself, unless the plugins have given the request another key."""
    head, table = exchange.authorized_head, use.shards.table
    if OWNERS not in exchange.path.shard_uses or (table is not None and not table.relayers):
        return False
    if head.flags & f.SHARD and (use.is_held(head) or ShardHeader(head.get(b"x-pilotfish-shard") or b"").slot == slot):
        return False
    if can_send_verdict(exchange):
        return True
    has_lost_body = destination is not None and destination.decision.is_body_replaced and destination.decision.client_body is None
    return exchange.connection.relayer is None and not has_lost_body


def relay(exchange: Exchange, use: ShardUse, slot: int, destination: Destination | None) -> None:
    """Send the request to the slot's owner. `destination` has the plugins' decision, if they have run."""
    path, head, sealed = exchange.path, exchange.authorized_head, b""
    if destination is not None and can_send_verdict(exchange):
        target = rewritten_target(destination.policy.target, head)
        sealed = b";token=%b;verdict=%b" % (path.plugins.seal.token, encode_verdict(destination.decision, target, path.plugins.loaded))
        head = destination.decision.head_to_relay(head)
    elif destination is not None:
        _leave_plugins_to_owner(exchange, destination)
    policy = path.policy_for(_ROUTE, OWNERS)
    exchange.head, exchange.destination, exchange.rewritten = head, None, None
    exchange.hash_key = slot
    exchange.count_for(policy)
    wire = upstream_wire(exchange, policy, [], strip_conditionals=False)
    if sealed and destination is not None:
        exchange.head, exchange.destination = destination.decision.head, destination  # for the key, and the later hooks
    if len(head.upgrade) > 0:
        RelayedSocket(use.shards, exchange).hold()
    forward = forward_of(path, policy, exchange, exchange.head, wire, slot)
    assert isinstance(forward, ShardForward), "the other instances are never this agent's application"
    forward.relayed_client += sealed
    exchange.attach(forward)
    if head.has_body:
        exchange.hand_over_body(forward)
    forward.start()


def _leave_plugins_to_owner(exchange: Exchange, destination: Destination) -> None:
    """Undo the plugins' changes to both bodies, which the owner will make."""
    if destination.decision.client_body is not None:
        exchange.held_body = destination.decision.client_body
    if exchange.body_filter is not None:
        exchange.body_filter.close()
        exchange.body_filter = None


def rewritten_target(route: RouteTarget, head: RequestHead) -> bytes:
    return head.target if route.rewrite is None else route.rewrite.apply(head.target, head.authority)[0]


# -- at the owner


def take_over_client(connection: Downstream, head: RequestHead, use: ShardUse | None) -> RequestHead:
    """Make the client of a relayed request the connection's client, or restore the connection's own. Returns the head to use."""
    relayer = connection.relayer
    if relayer is not None:
        connection.client, connection.peer, connection.relayer = relayer.address, relayer.peer, None
    claim = ShardHeader(head.get(b"x-pilotfish-shard") or b"")
    if claim.token:  # no plugin or diagnostic may show it
        head = head.with_fields([_without_token(field) if field.flags & f.SHARD else field for field in head.fields])
    if claim.client is None or connection.listener_context.kind != INGRESS:
        return head
    peer = connection.peer
    table = use.shards.table if use is not None else None
    is_known = table is not None and connection.client.removeprefix(b"::ffff:") in table.relayers
    is_sealed = table is not None and len(claim.token) > 0 and connection.path.plugins.seal.key_of(claim.token) in table.relay_keys
    is_unlisted = not is_known or (len(claim.token) > 0 and not is_sealed)
    relayer = Relayer(connection.client, peer, is_unlisted and (table is None or claim.version > table.version))
    relayer.verdict = claim.verdict if is_sealed else b""
    connection.relayer = relayer
    if peer is not None:
        identity = claim.caller if is_known and _shares_namespace(connection, peer) else ""
        address = claim.client.decode("latin-1") if is_known else peer.address
        connection.peer = Peer(identity, address, peer.port, claim.is_https if is_known else peer.https)
    if is_known:
        connection.client = claim.client
        return head
    return head.with_fields([field for field in head.fields if not field.flags & f.FORWARDED])


def _without_token(field: f.Field) -> f.Field:
    return f.parse_line(field.line.partition(b";token=")[0])


def _shares_namespace(connection: Downstream, peer: Peer) -> bool:
    workload = connection.path.connector.workload
    return workload is not None and peer.identity != "" and peer.identity.rpartition("/")[0] == workload.identity.rpartition("/")[0]


def try_defer(exchange: Exchange, relayer: Relayer) -> bool:
    """Make an unknown relayer try again, if its map is newer and may list it."""
    if relayer.is_ahead:
        make_sender_wait(exchange)
    return relayer.is_ahead
