"""Records purges of responses, so that fills in flight and the copies of peers and tiers do not undo them."""

import time
from typing import Final

from agent.cache.http.purge_watermarks import PurgeWatermarks
from agent.cache.http.rules import key_of
from agent.cache.http.store import EVERY_FILL
from agent.core.clocks.hybrid import make
from agent.proxy.datapath import DataPath

_STAMPS_PER_S: Final = make(1000)


def record_purge(path: DataPath, kind: str, host: bytes, value: bytes, heard: bool) -> None:
    """Record a purge here and in the tiers. `heard` means that it came from another agent."""
    purges = path.store.purges
    stamp = purges.after_all(stamp_of(time.time()))
    host = host.lower()
    if kind == "url":
        names = [b"u:" + host + value]
        for keys, policy in path.table.shaped:
            names.append(b"k:" + key_of(keys, host, value, policy))
        for name in names:
            purges.raise_to(name, stamp)
    else:
        names = _raise_broadly(purges, kind, host, value, stamp)
    if path.remote_cache is not None:
        path.remote_cache.on_purge(kind, names, heard)


def _raise_broadly(purges: PurgeWatermarks, kind: str, host: bytes, value: bytes, stamp: int) -> list[bytes]:
    """Return the purge names that cover the purge in a tier, or none for all responses."""
    purges.raise_to(EVERY_FILL, stamp)
    if kind == "prefix":
        purges.raise_prefix(b"u:" + host + value, stamp)
        return [b"h:" + host]  # tiers do not track prefixes, so they purge the whole host
    if kind == "host":
        name = b"h:" + host
    elif kind == "tag":
        name = b"t:" + value
    elif kind == "service":
        name = b"s:" + value
    else:
        purges.raise_all(stamp)
        return []
    purges.raise_to(name, stamp)
    return [name]


def stamp_of(wall_s: float) -> int:
    """The hybrid clock stamp of a time, whose counter holds the fraction of its millisecond."""
    return int(wall_s * _STAMPS_PER_S)
