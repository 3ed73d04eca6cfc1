"""Reads the lease in a stored value, which in the agent only the Lua scripts do."""

from agent.cache.redis.layout import _LEASE, LEASE_BYTES, LEASE_MAGIC


def split(value: bytes) -> tuple[int, int, bytes]:
    """Split a stored value into (token, until_ms, record). The token is 0 without a lease."""
    if len(value) >= LEASE_BYTES and value[0] == LEASE_MAGIC:
        _, token, until_ms = _LEASE.unpack_from(value)
        return token, until_ms, value[LEASE_BYTES:]
    return 0, 0, value
