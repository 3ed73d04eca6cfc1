"""The callers of a namespace's former pods, and since when that list is complete. Does no I/O.

Every running pod is entered. Its agent reports when it stops. A pod that goes without a report leaves a gap in its workload's history.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.proxy.telemetry.caller_report import Caller, CallerReport
from agent.proxy.telemetry.inbound import SELF, SOURCES_MAX

KEY: Final = "callers.json"
KEPT_S: Final = 35 * 86_400
CALLS_MAX: Final = 512
GAPS_MAX: Final = 256


class PastCall(Struct, frozen=True, omit_defaults=True):
    """A caller's latest call to a workload's port, admitted or not. Times are Unix time."""

    workload: str
    port: str
    caller: str
    protocol: str
    at: float
    sources: dict[str, float] = {}


class EnteredPod(Struct, frozen=True, array_like=True):
    workload: str
    has_reported: bool = False


class CallerHistory(Struct, frozen=True):
    since: float
    """Nothing is known of pods that ended before this Unix time."""
    gaps: dict[str, float] = {}
    """The same for single workloads."""
    pods: dict[str, EnteredPod] = {}
    """By UID."""
    calls: tuple[PastCall, ...] = ()

    def complete_since(self, workload: str | None) -> float:
        return max([self.since, *(at for name, at in self.gaps.items() if workload in (None, name))])


def read_history(text: str) -> CallerHistory | None:
    with suppress(msgspec.MsgspecError):
        return msgspec.json.decode(text, type=CallerHistory)
    return None


def with_pods(history: CallerHistory, running: Mapping[str, str], restarted: Iterable[str], gone: Mapping[str, float]) -> CallerHistory:
    """`running` maps pods' UIDs to their workloads, and `gone` to the times at which they were first missed.

    What a `restarted` agent has reported covers only a part of its pod's life.
    """
    pods = {uid: EnteredPod(workload) for uid, workload in running.items()} | history.pods
    pods |= {uid: EnteredPod(running[uid]) for uid in restarted}
    gaps = dict(history.gaps)
    for uid in gone.keys() & pods.keys():
        pod = pods.pop(uid)
        if not pod.has_reported:
            gaps[pod.workload] = max(gone[uid], gaps.get(pod.workload, 0.0))
    newest = sorted(gaps.items(), key=lambda gap: gap[1], reverse=True)
    since = max([history.since, *(at for _, at in newest[GAPS_MAX:])])
    return replace(history, since=since, gaps=dict(newest[:GAPS_MAX]), pods=pods)


def with_report(history: CallerHistory, uid: str, workload: str, report: CallerReport, now: float, *, is_whole: bool) -> CallerHistory:
    """`is_whole` is false if the agent has restarted, so that the report covers only a part of the pod's life."""
    calls = {(call.workload, call.port, call.caller): call for call in history.calls}
    for call in past_calls(workload, report.callers, now):
        earlier = calls.get((workload, call.port, call.caller), call)
        sources = sorted([*earlier.sources.items(), *call.sources.items()], key=lambda source: source[1])
        latest = dict(list(dict(sources).items())[-SOURCES_MAX:])
        calls[workload, call.port, call.caller] = replace(call, at=max(call.at, earlier.at), sources=latest)
    newest = sorted(calls.values(), key=lambda call: call.at, reverse=True)
    since = max([history.since, now - KEPT_S, *(call.at for call in newest[CALLS_MAX:])])
    kept = tuple(call for call in newest[:CALLS_MAX] if call.at > now - KEPT_S)
    return replace(history, since=since, pods={**history.pods, uid: EnteredPod(workload, is_whole)}, calls=kept)


def past_calls(workload: str, callers: Iterable[Caller], now: float) -> list[PastCall]:
    """`now` is the time of the report."""
    calls = []
    for one in callers:
        ages_s = [age_s for age_s in (one.idle_s, one.denied_s) if age_s is not None]
        if ages_s and one.caller != SELF:
            sources = {address: round(now - age_s, 1) for address, age_s in one.sources.items()}
            calls.append(PastCall(workload, one.port, one.caller, one.protocol, round(now - min(ages_s), 1), sources))
    return calls
