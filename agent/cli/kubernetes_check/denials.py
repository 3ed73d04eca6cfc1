"""Asks the agents which callers they are denying."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from agent.cli.callers.edges import Source
from agent.cli.callers.pods import PARALLEL, read_callers
from agent.cli.callers.sources import describe, name_pods
from agent.cli.kubectl import Kubectl, KubectlError
from agent.cli.kubernetes_check.objects import ClusterFinding, Pod, Pods, error, not_checked
from agent.core.identity.policy import ANONYMOUS
from agent.fleet.injector.constants import AGENT, ALLOW_CALLERS, EXCLUDE_INBOUND_PORTS
from agent.proxy.telemetry.caller_report import Caller

RECENT_S: Final = 60


def check_denials(kubectl: Kubectl, pods: Pods) -> Iterator[ClusterFinding]:
    guarded = [pod for pod in pods.all if pod.mtls != "disabled" and _has_ready_agent(pod)]
    with ThreadPoolExecutor(PARALLEL) as pool:
        results = list(pool.map(partial(_denied_callers, kubectl), guarded))
    denied: dict[tuple[str, str, str], dict[str, Source]] = {}
    for pod, result in zip(guarded, results, strict=True):
        for one in result if isinstance(result, list) else ():
            recent = {address: Source(address, idle_s) for address, idle_s in one.sources.items() if idle_s <= RECENT_S}
            denied.setdefault((pod.workload, one.port, one.caller), {}).update(recent)
    name_pods(kubectl, [source for sources in denied.values() for source in sources.values()])
    for (workload, port, caller), sources in denied.items():
        if caller == ANONYMOUS:
            what = f"denies plaintext callers on port {port}: {', '.join(map(describe, sources.values()))}"
            yield error("denied", workload, what, f"Give them an agent, or list {port} in {EXCLUDE_INBOUND_PORTS}.")
        else:
            do = f"Add it to {ALLOW_CALLERS} or the agent's authorization rules, or stop its calls."
            yield error("denied", workload, f"denies {caller} on port {port}", do)
    if failures := [result for result in results if isinstance(result, KubectlError)]:
        yield not_checked(f"the denied callers of {len(failures)} of {len(guarded)} pods", failures[0])


def _has_ready_agent(pod: Pod) -> bool:
    return any(status["name"] == AGENT and status["ready"] for status in pod.statuses())


def _denied_callers(kubectl: Kubectl, pod: Pod) -> list[Caller] | KubectlError:
    try:
        report = read_callers(kubectl, pod.namespace, pod.name, pod.manifest["metadata"].get("uid", ""))
        return list(filter(_is_being_denied, report.callers))
    except KubectlError as failure:
        # An earlier release has no such route, and gets a finding for its image.
        return [] if "(NotFound)" in str(failure) or _has_left(kubectl, pod) else failure


def _has_left(kubectl: Kubectl, pod: Pod) -> bool:
    current = kubectl.find("pod", pod.namespace, pod.name)
    return current is None or not any(map(_has_ready_agent, Pods([current]).all))


def _is_being_denied(caller: Caller) -> bool:
    """One that has been admitted since then has been put on the list."""
    return (
        caller.denied_s is not None and caller.denied_s <= RECENT_S and (caller.idle_s is None or not 0 < caller.idle_s < caller.denied_s)
    )
