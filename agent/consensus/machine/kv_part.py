"""Registers the key-value store and its commands with the state machine."""

from typing import Final

from agent.consensus.machine.commands import Delete, DeleteRange, Put, Txn
from agent.consensus.machine.kv import VERSION, Store
from agent.consensus.machine.registry import CommandType, Footprint, PartType


def _put_footprint(command: Put) -> Footprint:
    # Lease IDs come from a shared counter and an existing lease may expire, so leased puts must run in log order.
    return None if command.lease or command.ttl_ms else frozenset((b"kv/" + command.key,))


def _delete_footprint(command: Delete) -> Footprint:
    return frozenset((b"kv/" + command.key,))


KV: Final = PartType(
    "kv",
    VERSION,
    Store,
    (
        CommandType(Put, Store.on_put, keys=_put_footprint),
        CommandType(Delete, Store.on_delete, keys=_delete_footprint),
        CommandType(DeleteRange, Store.on_delete_range),
        CommandType(Txn, Store.on_txn),
    ),
)
