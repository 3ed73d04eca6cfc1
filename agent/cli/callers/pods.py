"""Reads each pod's metrics twice, through the API server."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from agent.cli.kubectl import Kubectl, KubectlError
from agent.fleet.injector import constants
from agent.fleet.injector.caller_history import PastCall, past_calls
from agent.fleet.injector.findings import running_pod
from agent.fleet.injector.workload import workload_name
from agent.proxy.telemetry import caller_report
from agent.proxy.telemetry.caller_report import CallerReport

PARALLEL: Final = 16
_WANTED: Final = (
    "pilotfish_inbound_",
    "pilotfish_identity_info",
    "pilotfish_request_duration_seconds_count",
    "pilotfish_requests_failed_total",
    "pilotfish_requests_denied_total",
    "pilotfish_tcp_connections_total",
    "pilotfish_tcp_resets_total",
    "pilotfish_build_info",
    "process_start_time_seconds",
)


class Reading(NamedTuple):
    at: float
    """Monotonic seconds."""
    samples: list[Sample]

    def named(self, name: str) -> list[Sample]:
        return [sample for sample in self.samples if sample.name == name]


@dataclass
class Pod:
    namespace: str
    name: str
    workload: str
    has_agent: bool
    uid: str = ""
    has_agent_restarted: bool = False
    readings: list[Reading] = field(default_factory=list)
    """Those that succeeded, the oldest first."""
    error: str = ""
    """Why a reading failed."""
    calls: list[PastCall] | None = None
    """None if the agent does not list them."""


def list_pods(kubectl: Kubectl, namespaces: list[str]) -> list[Pod]:
    """The pods that have not ended, in these namespaces or else in all that have an agent."""
    scopes = [f"--namespace={namespace}" for namespace in dict.fromkeys(namespaces)] or ["--all-namespaces"]
    items = [item for scope in scopes for item in kubectl.items("pods", scope)]
    pods = [_pod(item) for item in items if item.get("status", {}).get("phase") not in ("Succeeded", "Failed")]
    meshed = {pod.namespace for pod in pods if pod.has_agent}
    return [pod for pod in pods if namespaces or pod.namespace in meshed]


def _pod(item: dict[str, Any]) -> Pod:
    metadata = item["metadata"]
    has_agent = constants.INJECTED in (metadata.get("annotations") or {})
    has_restarted = running_pod(item).status.has_agent_restarted
    return Pod(metadata["namespace"], metadata["name"], workload_name(metadata), has_agent, metadata.get("uid", ""), has_restarted)


def observe(kubectl: Kubectl, namespaces: list[str], interval_s: float) -> list[Pod]:
    """Return the pods with their readings. One that has ended without a reading is left out, and one that has appeared is read once."""
    pods = list_pods(kubectl, namespaces)
    second_at = time.monotonic() + interval_s
    _read_all(kubectl, pods, _read_metrics)
    if any(pod.readings for pod in pods):
        time.sleep(max(second_at - time.monotonic(), 0.0))
    known = {(pod.namespace, pod.name): pod for pod in pods}
    current = [known.pop((pod.namespace, pod.name), pod) for pod in list_pods(kubectl, namespaces)]
    _read_all(kubectl, current, _read_metrics)
    _read_all(kubectl, [pod for pod in current if pod.readings], _read_calls)
    return current + [pod for pod in known.values() if pod.readings]


def _read_all(kubectl: Kubectl, pods: list[Pod], read: Callable[[Kubectl, Pod], None]) -> None:
    with ThreadPoolExecutor(PARALLEL) as pool:
        list(pool.map(partial(read, kubectl), [pod for pod in pods if pod.has_agent]))


def _ask_agent(kubectl: Kubectl, namespace: str, name: str, path: str) -> str:
    url = f"/api/v1/namespaces/{namespace}/pods/{name}:{constants.HEALTH_PORT}/proxy{path}"
    return kubectl.run("get", f"--raw={url}", "--request-timeout=15s")


def read_callers(kubectl: Kubectl, namespace: str, name: str, uid: str) -> CallerReport:
    """Raises KubectlError."""
    try:
        return msgspec.json.decode(_ask_agent(kubectl, namespace, name, f"{caller_report.PATH}?pod={uid}"), type=CallerReport)
    except msgspec.MsgspecError:
        raise KubectlError(f"port {constants.HEALTH_PORT} does not serve an agent's callers") from None


def _read_calls(kubectl: Kubectl, pod: Pod) -> None:
    with suppress(KubectlError):  # the metrics still give the verdict, without addresses
        pod.calls = past_calls(pod.workload, read_callers(kubectl, pod.namespace, pod.name, pod.uid).callers, time.time())


def _read_metrics(kubectl: Kubectl, pod: Pod) -> None:
    try:
        text = _ask_agent(kubectl, pod.namespace, pod.name, "/metrics")
        wanted = "".join(line + "\n" for line in text.split("\n") if line.startswith(_WANTED))
        samples = [sample for family in text_string_to_metric_families(wanted) for sample in family.samples]
    except (KubectlError, ValueError) as error:
        pod.error = str(error)
        return
    reading = Reading(time.monotonic(), samples)
    if reading.named("pilotfish_build_info"):
        pod.readings.append(reading)
    else:
        pod.error = f"port {constants.HEALTH_PORT} does not serve an agent's metrics"
