"""Decides how a set's owners hash keys. Agents of 0.8 hash a key as it is spelled, so a set decodes keys only while it has none of them."""

from collections.abc import Collection

from agent.fleet.placement.document import Keys, ShardMap


def next_keys(known: ShardMap | None, reported: Collection[tuple[Keys | None, int]], is_complete: bool) -> Keys:
    """Return the `keys` of the next map.

    `reported` has each live owner's `keys` and map version. `is_complete` means that no other agent may be serving a slice.
    """
    wanted: Keys = "decoded" if all(keys is not None for keys, _ in reported) else "raw"
    if known is None:
        return wanted
    if not is_complete or not reported:
        return known.keys
    if known.mode != "exclusive" or known.keys == wanted:
        return wanted
    has_drained = all(keys is None or (keys == "held" and version == known.version) for keys, version in reported)
    return wanted if known.keys == "held" and has_drained else "held"
