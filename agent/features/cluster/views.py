"""JSON views of members, latency, services and cache use for the admin API."""

from collections import Counter
from typing import TYPE_CHECKING, Final, cast

from agent.cluster.status import CacheUseStatus, Member, MemberDetails
from agent.core.statuses import UpstreamStatus
from agent.features.cluster.bodies import LatencyMatrix, MemberCounts, MeshEndpoint, MeshService, PeerReport, UnhealthyMember

if TYPE_CHECKING:
    from agent.proxy.datapath import DataPath
    from agent.proxy.mesh.service import Mesh

MATRIX_MAX: Final = 24
"""Larger clusters are shown by zone, because a per-member matrix would be unreadable."""

SAMPLE: Final = 8
"""Members sampled per zone. Enough for a median, and it makes the cost depend on the number of zones."""
_DETAILS: Final = MemberDetails.__required_keys__ - Member.__required_keys__


def member(row: MemberDetails) -> Member:
    """A member as the API shows it."""
    shown = dict(row)
    for name in _DETAILS:
        del shown[name]
    return cast("Member", shown)


def counts(rows: list[MemberDetails]) -> MemberCounts:
    """Count members by state."""
    found = Counter(row["state"] for row in rows)
    return {"alive": found["alive"], "suspect": found["suspect"], "dead": found["dead"], "left": found["left"]}


def unhealthy_members(rows: list[MemberDetails]) -> list[UnhealthyMember]:
    """List members that are suspect, dead or report themselves unhealthy, with the reason."""
    found: list[UnhealthyMember] = []
    for row in rows:
        health = row["health"] or {"level": "", "reason": ""}
        failing = row["state"] in ("suspect", "dead")
        if failing or (row["state"] == "alive" and health["level"] not in ("", "ok")):
            found.append({"name": row["name"], "state": row["state"], "level": health["level"], "reason": health["reason"]})
    return found


def failing_announcements(own: Mesh | None) -> list[str]:
    """List announcements withheld because their health check is failing."""
    return [f"{one.service} at {one.address}" for one in own.announcer.failing()] if own is not None else []


def cache_use(path: DataPath) -> CacheUseStatus:
    """Return the local cache's size, hit count and lookup count."""
    from agent.proxy.telemetry.counters import CLASSES, OUTCOMES

    found: dict[str, int] = {}
    for counters in path.counters.values():
        for index, series in enumerate(counters.table):
            if series is not None:
                name = OUTCOMES[index // CLASSES]
                found[name] = found.get(name, 0) + series.count
    hits = found.get("hit", 0) + found.get("stale", 0)
    lookups = hits + found.get("miss", 0) + found.get("revalidated", 0)
    return {"entries": path.store.count, "bytes": path.store.used_bytes, "hits": hits, "asked": lookups}


def latency(own: str, rows: list[MemberDetails]) -> LatencyMatrix:
    """Build the round-trip matrix in milliseconds. Rows are sources, columns targets; None means not measured."""
    live = [row for row in rows if row["state"] in ("alive", "suspect")]
    if len(live) > MATRIX_MAX:
        return _by_zone(live)
    ordered = sorted(live, key=lambda row: (row["region"], row["zone"], row["name"]))
    measured: dict[tuple[str, str], float] = {}
    for row in ordered:
        for name, rtt_ms in (row["peers_ms"] or {}).items():
            measured[row["name"], name] = rtt_ms
        if row["name"] != own and row["rtt_ms"] is not None:
            measured[own, row["name"]] = row["rtt_ms"]
    names = [row["name"] for row in ordered]
    return {"by": "member", "names": names, "ms": [[measured.get((a, b)) for b in names] for a in names]}


def _by_zone(live: list[MemberDetails]) -> LatencyMatrix:
    zone_of = {row["name"]: "/".join(part for part in (row["region"], row["zone"]) if part) or "(no zone)" for row in live}
    taken: dict[str, int] = {}
    pairs: dict[tuple[str, str], list[float]] = {}
    for row in live:
        here = zone_of[row["name"]]
        if not row["peers_ms"] or taken.get(here, 0) == SAMPLE:
            continue
        taken[here] = taken.get(here, 0) + 1
        for name, rtt_ms in row["peers_ms"].items():
            if name in zone_of:
                pairs.setdefault((here, zone_of[name]), []).append(rtt_ms)
    zones = sorted(set(zone_of.values()))[:MATRIX_MAX]
    medians = [[_median(pairs[a, b]) if (a, b) in pairs else None for b in zones] for a in zones]
    return {"by": "zone", "names": zones, "ms": medians}


def _median(values: list[float]) -> float:
    """Return the upper median. Importing `statistics` would add a megabyte to the agent's memory."""
    return round(sorted(values)[len(values) // 2], 3)


def services(clusters: list[UpstreamStatus], rows: list[MemberDetails]) -> list[MeshService]:
    """Extend each `/clusters` endpoint with the member that announces it and peers' breaker and ejection states."""
    announced: dict[tuple[str, str], str] = {}
    reports: dict[tuple[str, str], list[PeerReport]] = {}
    for row in rows:
        if row["state"] in ("alive", "suspect"):
            for one in row["announced"]:
                announced[one["service"], one["address"]] = row["name"]
            for seen in row["judgements"]:
                report: PeerReport = {"member": row["name"], "breaker": seen["breaker"], "ejected": seen["ejected"]}
                reports.setdefault((seen["service"], seen["address"]), []).append(report)
    found: list[MeshService] = []
    for cluster in clusters:
        endpoints: list[MeshEndpoint] = []
        for endpoint in cluster["endpoints"]:
            key = (cluster["name"], endpoint["address"])
            endpoints.append({**endpoint, "announced_by": announced.get(key, ""), "peer_reports": reports.get(key, [])})
        found.append({**cluster, "endpoints": endpoints})
    return found
