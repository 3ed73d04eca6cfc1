"""Sums the pods' counts by workload and caller, or by workload and the service that it calls."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import Struct

from agent.cli.callers.pods import Pod
from agent.proxy.shards.shard_set import OWNERS
from agent.proxy.telemetry.counters import INBOUND

_PROTOCOLS: Final = {"pilotfish_inbound_requests_total": "http", "pilotfish_inbound_connections_total": "tcp"}
_NOT_OUTBOUND: Final = ("application", INBOUND, OWNERS, "none")


class Traffic(Struct, kw_only=True):
    """Requests, or connections if the protocol is `tcp`."""

    namespace: str
    workload: str
    protocol: str
    per_s: float = 0.0
    failed_per_s: float = 0.0
    success_rate: float | None = None
    """Of the measured interval, and None if nothing ended in it. Denied and reset calls are no successes."""
    total: int = 0
    """Since the agents started."""

    def add(self, count: _Count, *, is_counted: bool, is_failed: bool) -> None:
        if is_counted:
            self.total += count.total
            self.per_s += count.per_s
        if is_failed:
            self.failed_per_s += count.per_s
        self.success_rate = max(1.0 - self.failed_per_s / self.per_s, 0.0) if self.per_s else None


class Source(Struct):
    address: str
    idle_s: float
    pod: str = ""
    """``NAMESPACE/NAME``, if a pod had the address."""


class Inbound(Traffic, kw_only=True):
    port: str
    caller: str
    mtls: bool
    denied: int = 0
    """Since the agents started, and not part of `total`."""
    idle_s: float | None = None
    """0 while something is open, and None if everything was denied."""
    sources: list[Source] = []
    """In a verdict: the latest addresses of a caller without mTLS."""


class Outbound(Traffic, kw_only=True):
    service: str


class _Count(NamedTuple):
    labels: dict[str, str]
    total: int
    per_s: float


def _counts(pod: Pod, name: str) -> Iterator[_Count]:
    first, last = pod.readings[0], pod.readings[-1]
    earlier = {frozenset(sample.labels.items()): sample.value for sample in first.named(name)}
    for sample in last.named(name):
        before = earlier.get(frozenset(sample.labels.items()), 0.0)
        growth = sample.value - before if sample.value >= before else sample.value  # the agent has restarted
        yield _Count(sample.labels, int(sample.value), growth / (last.at - first.at) if growth else 0.0)


def inbound_traffic(pods: list[Pod]) -> list[Inbound]:
    rows: dict[tuple[str, ...], Inbound] = {}

    def row_of(pod: Pod, labels: dict[str, str], protocol: str) -> Inbound:
        port, caller, mtls = labels["port"], labels["caller"], labels["mtls"] == "true"
        new = Inbound(namespace=pod.namespace, workload=pod.workload, protocol=protocol, port=port, caller=caller, mtls=mtls)
        return rows.setdefault((pod.namespace, pod.workload, port, caller, protocol), new)

    for pod in (pod for pod in pods if pod.readings):
        admitted: dict[tuple[str, str], list[Inbound]] = {}
        for name, protocol in _PROTOCOLS.items():
            for count in _counts(pod, name):
                result = count.labels["result"]
                if not count.total:
                    continue
                row = row_of(pod, count.labels, protocol)
                if result == "denied":
                    row.denied += count.total
                    row.add(count._replace(total=0), is_counted=True, is_failed=True)
                else:
                    row.add(count, is_counted=True, is_failed=result == "failed")
                    admitted.setdefault((row.port, row.caller), []).append(row)
        for sample in (sample for reading in pod.readings for sample in reading.named("pilotfish_inbound_idle_seconds")):
            # A caller whose first request is still open, such as a WebSocket, has no counts yet.
            for row in admitted.get((sample.labels["port"], sample.labels["caller"])) or [row_of(pod, sample.labels, "http")]:
                row.idle_s = sample.value if row.idle_s is None else min(row.idle_s, sample.value)
    return [rows[key] for key in sorted(rows)]


def outbound_traffic(pods: list[Pod]) -> list[Outbound]:
    rows: dict[tuple[str, ...], Outbound] = {}

    def add(pod: Pod, protocol: str, count: _Count, *, is_counted: bool, is_failed: bool) -> None:
        service = count.labels["service"]
        if count.total and service not in _NOT_OUTBOUND:
            new = Outbound(namespace=pod.namespace, workload=pod.workload, protocol=protocol, service=service)
            rows.setdefault((pod.namespace, pod.workload, service, protocol), new).add(count, is_counted=is_counted, is_failed=is_failed)

    for pod in (pod for pod in pods if pod.readings):
        for count in _counts(pod, "pilotfish_request_duration_seconds_count"):
            add(pod, "http", count, is_counted=True, is_failed=count.labels["code"] == "5xx")
        for count in _counts(pod, "pilotfish_requests_failed_total"):
            add(pod, "http", count, is_counted=False, is_failed=count.labels["reason"] != "5xx")
        for count in _counts(pod, "pilotfish_requests_denied_total"):
            add(pod, "http", count, is_counted=False, is_failed=True)
        for count in _counts(pod, "pilotfish_tcp_connections_total"):
            add(pod, "tcp", count, is_counted=True, is_failed=count.labels["result"] == "failed")
        for count in _counts(pod, "pilotfish_tcp_resets_total"):
            add(pod, "tcp", count, is_counted=False, is_failed=True)
    return [rows[key] for key in sorted(rows)]
