"""Decides whether a namespace can go strict, or take a list of callers, without refusing a present caller."""

import time
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from agent.cli.callers.edges import Inbound, Source, inbound_traffic
from agent.cli.callers.pods import Pod
from agent.core.identity.policy import ANONYMOUS, identity_matches
from agent.fleet.injector.caller_history import CallerHistory, PastCall
from agent.proxy.telemetry.inbound import OTHER_CALLERS, SELF, SOURCES_MAX

ENTERED_WITHIN_S: Final = 60.0
"""If a pod has run for longer without the injector entering it, the history is not being maintained."""


class Scope(NamedTuple):
    """A namespace, or one workload of it."""

    namespace: str
    workload: str | None
    pods: list[Pod]
    history: CallerHistory | None


class Verdict(Struct):
    answer: Literal["yes", "no", "unknown"]
    refused: list[Inbound]
    """The present callers that the change would refuse."""
    earlier: list[Inbound]
    """Callers that it would refuse, but that have not called lately."""


class NamespaceReport(Struct):
    namespace: str
    pods: int
    unknown_pods: dict[str, str]
    """Why a pod's callers are unknown, by its name."""
    observed_s: float
    """The span for which every caller is known, up to `since_s`. Any less gives no "yes"."""
    since_s: float
    callers: list[str]
    """The present ones that are not always denied, as `allow-callers` spells them."""
    strict: Verdict
    allow_callers: Verdict | None


def _why_unknown(pod: Pod) -> str:
    if not pod.has_agent:
        return "it has no agent"
    if not pod.readings:
        return f"its agent did not answer: {pod.error}"
    if not pod.readings[-1].named("pilotfish_identity_info"):
        return "its agent does not count all callers, because mTLS is disabled or the agent is outdated; restart it in permissive mode"
    return ""


def _age_s(pod: Pod, now: float) -> float:
    """Of its agent."""
    return min((now - sample.value for sample in pod.readings[-1].named("process_start_time_seconds")), default=0.0)


def _observed_s(scope: Scope, now: float) -> float:
    """How far back the callers of all pods, present and former, are known."""
    pods, history = [pod for pod in scope.pods if pod.readings], scope.history
    if history is None or any(pod.uid not in history.pods and _age_s(pod, now) > ENTERED_WITHIN_S for pod in pods):
        return min((_age_s(pod, now) for pod in pods), default=0.0)
    existing = {pod.uid for pod in scope.pods}
    if any(uid not in existing and not pod.has_reported and scope.workload in (None, pod.workload) for uid, pod in history.pods.items()):
        return 0.0
    return min([now - history.complete_since(scope.workload), *(_age_s(pod, now) for pod in pods if pod.has_agent_restarted)])


def _latest_calls(scope: Scope, counted: list[Inbound], now: float) -> list[Inbound]:
    """One row for each caller of each workload's port. Its `idle_s` also counts denied calls, and those to former pods."""
    recorded = scope.history.calls if scope.history else ()
    former = [call for call in recorded if scope.workload in (None, call.workload)]
    calls: dict[tuple[str, str, str], list[PastCall]] = {}
    for call in (*former, *(call for pod in scope.pods for call in pod.calls or ())):
        calls.setdefault((call.workload, call.port, call.caller), []).append(call)
    lists_no_calls = {pod.workload for pod in scope.pods if pod.calls is None}
    rows: dict[tuple[str, str, str], Inbound] = {}
    for row in counted:
        idle_s = 0.0 if row.denied and row.workload in lists_no_calls else row.idle_s  # the metrics do not tell when
        known = rows.get((row.workload, row.port, row.caller))
        if known is None or (idle_s is not None and (known.idle_s is None or idle_s < known.idle_s)):
            rows[row.workload, row.port, row.caller] = replace(row, idle_s=idle_s)
    for (workload, port, caller), found in calls.items():
        new = Inbound(
            namespace=scope.namespace, workload=workload, protocol=found[0].protocol, port=port, caller=caller, mtls=caller != ANONYMOUS
        )
        row = rows.setdefault((workload, port, caller), new)
        idle_s = max(now - max(call.at for call in found), 0.001)
        row.idle_s = idle_s if row.idle_s is None else min(row.idle_s, idle_s)
        sightings = [source for call in found for source in call.sources.items()]
        called_at = dict(sorted(sightings, key=lambda source: source[1]))  # an address keeps its latest time
        sources = [Source(address, round(max(now - at, 0.0), 1)) for address, at in called_at.items()]
        row.sources = sorted(sources, key=lambda source: source.idle_s)[:SOURCES_MAX]
    return [rows[key] for key in sorted(rows) if rows[key].idle_s is not None]


def report(scope: Scope, since_s: float, allowed: Sequence[str] | None) -> NamespaceReport:
    """A caller is present if it has called within `since_s`, even in vain, or has something open."""
    pods, now = scope.pods, time.time()
    has_reported = {uid for uid, pod in (scope.history.pods if scope.history else {}).items() if pod.has_reported}
    unknown = {pod.name: reason for pod in pods if pod.uid not in has_reported and (reason := _why_unknown(pod))}
    latest = [pod.readings[-1] for pod in pods if pod.readings]
    domains = {sample.labels["trust_domain"] for reading in latest for sample in reading.named("pilotfish_identity_info")}
    observed_s = max(min(_observed_s(scope, now), since_s), 0.0)
    rows = _latest_calls(scope, [row for row in inbound_traffic(pods) if row.caller != SELF], now)
    present = [row for row in rows if (row.idle_s or 0.0) <= since_s]
    is_known = bool(pods) and not unknown and observed_s >= since_s

    def judge(admits: Callable[[Inbound], bool]) -> Verdict:
        refused = [row for row in present if not admits(row)]
        earlier = [row for row in rows if not admits(row) and row not in refused]
        return Verdict("no" if refused else "yes" if is_known else "unknown", refused, earlier)

    def is_allowed(identity: str, domain: str) -> bool:
        return any(identity_matches(pattern, identity, domain) for pattern in allowed or ())

    def is_listed(row: Inbound) -> bool:
        identity = row.caller if row.mtls else ""
        return all(is_allowed(identity, domain) for domain in domains or {""})

    callers = {_as_pattern(row.caller, domains) for row in present if row.caller != OTHER_CALLERS and (row.total or not row.denied)}
    return NamespaceReport(
        namespace=scope.namespace,
        pods=len(pods),
        unknown_pods=unknown,
        observed_s=round(observed_s, 1),
        since_s=since_s,
        callers=sorted(callers),
        strict=judge(lambda row: row.mtls),
        allow_callers=None if allowed is None else judge(is_listed),
    )


def _as_pattern(caller: str, domains: set[str]) -> str:
    prefix = f"spiffe://{min(domains)}" if len(domains) == 1 else ""
    return caller.removeprefix(prefix) if caller != ANONYMOUS and caller.startswith(f"{prefix}/") else caller
