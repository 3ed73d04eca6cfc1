"""Brings a shard set whose map still hashes keys as they are spelled to decoded keys.

A stored map may be `raw`, and a coordinator of 0.9 starts one so if an owner has not reported yet.
"""

from collections.abc import Collection

from agent.fleet.placement.document import Keys, ShardMap


def next_keys(known: ShardMap | None, reported: Collection[tuple[Keys | None, int]], is_complete: bool) -> Keys:
    """Return the `keys` of the next map.

    `reported` has each live owner's `keys` and map version. `is_complete` means that no other agent may be serving a slice.
    """
    if known is None or known.keys == "decoded":
        return "decoded"
    if not is_complete or not reported:
        return known.keys
    if known.mode != "exclusive":
        return "decoded"
    has_drained = all(keys == "held" and version == known.version for keys, version in reported)
    return "decoded" if known.keys == "held" and has_drained else "held"
