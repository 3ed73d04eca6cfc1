"""Determines which commands may use the fast path (`consensus/raft/fast`) and which keys they touch."""

from typing import Any, Final

from agent.consensus.machine.commands import CounterAdd, Put
from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import UNREADABLE
from agent.consensus.machine.registry import Registry
from agent.consensus.raft.fast.keys import Keys, keys_of

COMMUTING: Final = 1
"""The kind shared by all commutative commands. One is enough because different command types use disjoint keys."""


def keys_in(registry: Registry, command: bytes) -> Keys | None:
    """Return the keys that the command touches, or None if it may touch any."""
    try:
        return _keys(registry, registry.decode(command))
    except UNREADABLE:
        return None


def blind_keys_in(registry: Registry, limits: Limits, command: bytes) -> Keys | None:
    """Return the keys of a blind write, whose response does not depend on the state.

    Return None for other commands and for those that would be rejected.
    """
    try:
        decoded = registry.decode(command)
    except UNREADABLE:
        return None
    if isinstance(decoded, Put):
        blind = not decoded.checks and 0 < len(decoded.key) <= limits.key_bytes and len(decoded.value) <= limits.value_bytes
    else:
        blind = isinstance(decoded, CounterAdd) and not decoded.read and 0 < len(decoded.name) <= limits.key_bytes
    return _keys(registry, decoded) if blind else None


def _keys(registry: Registry, decoded: Any) -> Keys | None:
    footprint = registry.footprint_of(decoded)
    if footprint is None:
        return None
    return keys_of(footprint, COMMUTING if registry.by_structure[type(decoded)].commutes(decoded) else 0)
