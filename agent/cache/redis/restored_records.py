"""Removes the records that a Redis server has loaded from disk, before an agent reads any.

A snapshot lacks the deletes and purges since it was taken, and no running agent need remember them. So each new connection checks whether
the server's current run has been swept. The mark is a script in the server's script cache. Unlike a key, it ends with the process, is not
evicted for lack of memory, and belongs to one node of a cluster.
"""

from typing import Final

from hiredis import ReplyError

from agent.cache.redis.config import TierConfig
from agent.cache.redis.connection import Connection
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.layout import KeyLayout
from agent.cache.redis.node_sweep import NodeSweep
from agent.cache.redis.scripts import Script

NO_OFFSET: Final = "-1"


async def remove_restored_records(connection: Connection, config: TierConfig) -> None:
    """Return once the server has no record from before its start. Raises TierError."""
    info = await _info(connection, config.connect_timeout)
    if info.get("loading") == "1":
        raise TierError("loading", "Redis is loading its data")
    if not may_be_restored(info):
        return
    mark = Script(f"return 1 -- swept {info['run_id']} {config.database} {config.prefix.encode().hex()}")
    sweep = NodeSweep(KeyLayout(config.prefix), lambda key: True, lambda command, error: None)
    while await _needs_sweep(connection, mark, config.connect_timeout):  # another agent may finish first
        if not await sweep.step(connection):
            await connection.call("EVAL", mark.text, 0, timeout_s=config.connect_timeout)
            return


def may_be_restored(info: dict[str, str]) -> bool:
    """Return whether INFO describes a primary whose data may come from its disk. A promoted replica's came from the former primary."""
    if "run_id" not in info or info.get("role") != "master":
        return False
    if "total_net_repl_input_bytes" in info:
        was_replica = info["total_net_repl_input_bytes"] != "0"
    else:  # before Redis 7, only a promotion sets this offset
        was_replica = info.get("second_repl_offset", NO_OFFSET) != NO_OFFSET
    started_empty = info.get("rdb_last_load_keys_loaded") == "0" and info.get("aof_enabled") == "0"
    return not was_replica and not started_empty


async def _info(connection: Connection, timeout_s: float) -> dict[str, str]:
    """Empty if the server refuses INFO."""
    reply = await connection.call("INFO", timeout_s=timeout_s)
    lines = reply.decode(errors="replace").splitlines() if isinstance(reply, bytes) else []
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


async def _needs_sweep(connection: Connection, mark: Script, timeout_s: float) -> bool:
    reply = await connection.call("EVALSHA", mark.sha1, 0, timeout_s=timeout_s)
    if isinstance(reply, ReplyError) and not str(reply).startswith("NOSCRIPT"):
        raise TierError("protocol", str(reply))
    return isinstance(reply, ReplyError)
