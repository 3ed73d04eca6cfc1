"""Findings about Sentinels and the primary that they watch."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct

from agent.cache.redis.cluster.finding import CRITICAL, WARNING, Finding


class SentinelView(Struct, frozen=True):
    """One Sentinel's view of a primary, or only an `error` if it is unreachable. `quorum` is the CKQUORUM error, if any. `replicas` maps
    addresses to flags."""

    address: str
    error: str = ""
    primary: str = ""
    flags: str = ""
    others: int = 0
    quorum: str = ""
    replicas: Mapping[str, str] = {}


def of_sentinels(name: str, views: Sequence[SentinelView]) -> Iterator[Finding]:
    """`name` is the master name."""
    reachable = [view for view in views if not view.error]
    for view in views:
        if view.error:
            yield Finding(WARNING, "sentinel_unreachable", view.address, view.error, "a response", "check that it is running")
    if not reachable:
        return
    known = max(view.others for view in reachable) + 1
    if known < 3:
        found, advice = f"{known} of them", "add Sentinels on separate hosts"
        yield Finding(WARNING, "sentinels_few", name, found, "at least 3, to keep a quorum when one fails", advice)
    primaries = sorted({view.primary for view in reachable})
    if len(primaries) > 1:
        found = f"Sentinels report {', '.join(primaries)}"
        yield Finding(
            CRITICAL,
            "sentinels_disagree",
            name,
            found,
            "one primary",
            "wait for any failover to finish, then run SENTINEL RESET on those that disagree",
        )
    for view in reachable:
        if view.quorum:
            advice = "restore the missing Sentinels: failover is impossible without them"
            yield Finding(CRITICAL, "sentinel_quorum", view.address, view.quorum, "enough Sentinels for a failover", advice)
    down = [view.address for view in reachable if "o_down" in view.flags]
    seen = [view.address for view in reachable if "s_down" in view.flags]
    if down or seen:
        found = f"{primaries[0]} is {'down, they agree' if down else 'down to'} ({', '.join(down or seen)})"
        yield Finding(CRITICAL if down else WARNING, "primary_down", name, found, "up", "a failover should follow within its timeout")
    replicas = {address: flags for view in reachable for address, flags in view.replicas.items()}
    bad = sorted(address for address, flags in replicas.items() if "down" in flags or "disconnected" in flags)
    if not set(replicas) - set(bad):
        advice = "add a replica to allow failover"
        yield Finding(WARNING, "replica_missing", name, "the primary has no live replica", "at least one", advice)
    for address in bad:
        yield Finding(WARNING, "replica_down", address, replicas[address], "up", "start it, or SENTINEL RESET to forget it")
