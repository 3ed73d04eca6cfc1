"""Groups the recent requests that failed or were not cached by their reason, for `GET /why/recent`."""

from collections import Counter
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple, TypedDict

from agent.core.units import Count
from agent.proxy.flags import MEANING
from agent.proxy.telemetry.counters import OUTCOMES
from agent.proxy.telemetry.explain import explain, miss_reason_of
from agent.proxy.telemetry.explanation import Explanation
from agent.proxy.telemetry.request_record import RequestRecord

Kind = Literal["failed", "rejected", "not cached"]
KINDS: Final[tuple[Kind, ...]] = ("failed", "rejected", "not cached")
"""The most important first."""
GROUPS_MAX: Final = 30


class RequestGroup(TypedDict):
    key: str
    kind: Kind
    reason: str
    count: Count
    age_s: float
    latest: Explanation


class RecentRequests(TypedDict):
    capacity: Count
    requests: Count
    groups: list[RequestGroup]
    omitted_groups: Count


class _Cause(NamedTuple):
    kind: Kind
    service: str
    status: int
    reason: str


def summarize(agent_id: str, records: Sequence[RequestRecord], capacity: int, now: float) -> RecentRequests:
    """`now` is in `perf_counter` seconds."""
    counts: Counter[_Cause] = Counter()
    latest: dict[_Cause, RequestRecord] = {}
    for record in records:
        if (cause := _cause_of(record)) is not None:
            counts[cause] += 1
            latest[cause] = record
    causes = sorted(counts, key=lambda cause: (KINDS.index(cause.kind), cause))
    groups = [_group(agent_id, cause, counts[cause], latest[cause], now) for cause in causes[:GROUPS_MAX]]
    return {"capacity": capacity, "requests": len(records), "groups": groups, "omitted_groups": len(causes) - len(groups)}


def _group(agent_id: str, cause: _Cause, count: int, record: RequestRecord, now: float) -> RequestGroup:
    reason, latest = cause.reason, explain(agent_id, record)
    if cause.kind == "not cached":
        reason = latest["miss_meaning"]
    elif record.flag and record.detail:
        reason = f"{record.flag}: {record.detail}"
    elif record.endpoint:
        reason += f" ({record.endpoint})"
    return {
        "key": " ".join(map(str, cause)),
        "kind": cause.kind,
        "reason": reason,
        "count": count,
        "age_s": round(max(now - record.started - record.elapsed_s, 0.0), 1),
        "latest": latest,
    }


def _cause_of(record: RequestRecord) -> _Cause | None:
    if record.failure:
        return _Cause("failed", record.service, record.status, _why_failed(record))
    if record.status >= 400:
        return _Cause("rejected", record.service, record.status, _why_failed(record))
    reason = miss_reason_of(record)
    return _Cause("not cached", record.service, record.status, reason) if reason else None


def _why_failed(record: RequestRecord) -> str:
    if record.flag:
        return f"{record.flag}: {MEANING.get(record.flag, '')}"
    if record.grpc_status > 0:
        return f"the upstream responded with gRPC status {record.grpc_status}"
    if record.status < 400:
        return f"the response did not complete: {record.failure}"
    if OUTCOMES[record.outcome] in ("hit", "stale", "revalidated"):
        return f"the cache served the upstream's earlier {record.status}"
    return f"the upstream responded with {record.status}" if record.endpoint else f"the agent responded with {record.status}"
