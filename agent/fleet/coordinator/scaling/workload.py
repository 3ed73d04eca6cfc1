"""One policy's replicas at one moment, as readings and loads for the scaling rules."""

from typing import Final, NamedTuple, Protocol

from agent.fleet.coordinator.scaling.core.policy import LATENCIES, Policy, Target
from agent.fleet.coordinator.scaling.core.targets import UTILIZATIONS, Reading, round_up
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.coordinator.workloads.replica import Replica
from agent.fleet.kubernetes.quantities import amount

CPU_START_UP_S: Final = 300.0
"""For this long after a pod's start, CPU samples count only if it was Ready throughout. The HPA has the same period."""
SURGE: Final = 0.25
"""The default `maxSurge` of a Deployment."""
BUSY_METRICS: Final = ("cpu", "ai", "queue", "in_flight")
BUSY_SHARE: Final = 0.25
"""A replica with this fraction of its target is in use, even if no request passes through its agent."""
INGRESS_METRICS: Final = ("requests", "in_flight", "queue", "p50_s", "p99_s")
SEEN_SHARE_MIN: Final = 0.25
"""If the replicas' agents see less of what the callers' agents send, the traffic bypasses them."""
SIDECAR: Final = "pilotfish"


class Demand(NamedTuple):
    """What callers' agents send to a service."""

    requests_per_s: float
    in_flight: int
    tunnels_per_s: float = 0.0
    """The part of `requests_per_s` that were WebSockets."""


class UsageSample(NamedTuple):
    """`amounts` has `cpu` in cores and `memory` in bytes. `began_at` is the Unix time at which its window began, if known."""

    amounts: dict[str, float]
    began_at: float | None


class PodUsage(Protocol):
    """Measures the application in an injected pod, whose agent can see only itself."""

    def sample(self, replica: Replica) -> UsageSample | None: ...

    def is_absent(self, namespace: str) -> bool:
        """Whether the source is not installed or not permitted, as opposed to down."""


class Workload:
    """With `has_pods`, the replicas are all pods of the scaled resource. Otherwise they are the agents that name the service.

    `unknown` counts agents that could be replicas of any service, and `outside` lists other namespaces with replicas of the same name.
    """

    def __init__(
        self, replicas: list[Replica], has_pods: bool, unknown: int, demand: Demand | None, outside: list[str], usage: PodUsage | None
    ) -> None:
        self.has_pods = has_pods
        self.outside = outside
        self._all = replicas
        self._unknown = unknown
        self._demand = demand
        self._usage = usage
        self.members = [replica for replica in replicas if not replica.is_leaving and (has_pods or not replica.is_lost)]
        self.serving = sum(replica.is_serving for replica in self.members)
        self._capacity = {name: next(filter(None, (one.metric(f"{name}_capacity") for one in self.members)), None) for name in UTILIZATIONS}
        """The limit of the application in one pod. It also stands for the pods without an agent."""
        self._is_bypassed = self._misses_traffic()

    # -- counts

    def silent(self, wanted: int) -> int:
        """Count replicas that stopped reporting. Without pods, count at most the shortfall between live replicas and `wanted`."""
        lost = sum(replica.is_lost for replica in self._all)
        return lost if self.has_pods else min(lost + self._unknown, max(wanted - len(self.members), 0))

    def count(self, recommended: int | None) -> int:
        """Estimate the desired count where no platform tells it. The extra pods of a rolling update are not part of it."""
        count = len(self.members)
        is_updating = any(replica.phase in ("starting", "terminating") for replica in self._all)
        if not is_updating:
            return count
        if recommended is None:
            return self.serving or count
        return min(count, max(recommended, self.serving - round_up(SURGE * recommended)))

    # -- metrics

    def readings(self, policy: Policy, wall: float) -> tuple[Reading, ...]:
        """Return one reading per replica. One whose agent is suspect or absent has only the metrics that Kubernetes knows."""
        found = []
        for replica in self.members:
            values = {target.metric: self._measured(replica, target.metric, target.of) for target in policy.metrics}
            known = {name: value for name, value in values.items() if value is not None}
            is_cpu_from_start_up = "cpu" in known and self._is_cpu_from_start_up(replica, wall)
            is_pending = replica.pod is not None and replica.pod.is_pending
            sees_requests = self._measured(replica, "requests") is not None
            found.append(Reading(replica.is_serving, known, replica.is_failing, is_cpu_from_start_up, is_pending, sees_requests))
        return tuple(found)

    def load(self, metric: str) -> float | None:
        """Sum a metric over the replicas. `requests` is at least the callers' uncached request rate, which works with zero replicas.

        It leaves out WebSockets: they reconnect together whenever a pod comes or goes, which would look like a surge. So would a
        terminating replica, whose last report has traffic that the others have since taken over.
        """
        serving = [replica for replica in self._all if replica.is_serving]
        known = [value for replica in serving if (value := self._measured(replica, metric)) is not None]
        if metric != "requests":
            return sum(known) if known else None
        if not known and self._demand is None:
            return None
        upgrades = sum(max(replica.report.replica.upgrades_per_s, 0.0) for replica in serving if replica.is_reporting)
        sent = self._demand.requests_per_s - self._demand.tunnels_per_s if self._demand is not None else 0.0
        return max(sum(known) - upgrades, sent, 0.0)

    def has_demand(self) -> bool:
        """Whether requests arrive, or any request or stream is open."""
        if self._demand is not None and (self._demand.requests_per_s or self._demand.in_flight):
            return True
        has_arrivals = any(self._measured(replica, "requests") for replica in self._started())
        return has_arrivals or any(replica.metric("in_flight") for replica in self._reporting())

    def may_be_in_use(self, policy: Policy) -> bool:
        """Whether a replica is busy, or may get requests that no agent sees."""
        if any(replica.is_serving and not replica.is_reporting for replica in self.members):
            return True
        targets = [target for target in policy.metrics if target.metric in BUSY_METRICS]
        serving = [replica for replica in self.members if replica.is_serving]
        return any(self._may_be_busy(replica, target) for replica in serving for target in targets)

    def _may_be_busy(self, replica: Replica, target: Target) -> bool:
        value = self._measured(replica, target.metric, target.of)
        return target.metric in UTILIZATIONS if value is None else value >= BUSY_SHARE * target.value

    def remedies(self, policy: Policy) -> tuple[str, ...]:
        """Say what to install or set for each of the policy's metrics that cannot be measured."""
        serving = [replica for replica in self.members if replica.is_serving]
        found = []
        for target in policy.metrics:
            for replica in serving:
                if self._measured(replica, target.metric, target.of) is None and (remedy := self._remedy(replica, target)):
                    found.append(f"{target.metric}: {remedy}")
        return tuple(dict.fromkeys(found))

    def _remedy(self, replica: Replica, target: Target) -> str:
        metric = target.metric
        if self._is_measured_by_kubernetes(replica, metric):
            if self._usage is None or self._usage.is_absent(replica.namespace):
                return "install metrics-server, and add the namespace to the chart's coordinator.scaling.namespaces"
            if self._sample(replica) is None:
                return "waiting for metrics-server to measure the pod"
            return f"set resources.{target.of}s.{metric} on each of the pod's containers"
        if not replica.is_reporting:
            return ""
        if metric in UTILIZATIONS:
            return "the agent cannot see the application's process; share its PID namespace, or report the metric with POST /load"
        if metric not in (*INGRESS_METRICS, *LATENCIES) or self._measured(replica, "requests") is not None:
            return ""
        if self._is_bypassed:
            return "the callers' requests bypass the replicas' agents; send them to listen.ingress"
        return "no request passes through the agent; set the annotation pilotfish.io/inbound-port, or `application`"

    def measured_namespaces(self) -> set[str]:
        """Return the namespaces whose pod metrics are needed."""
        namespaces = set()
        for replica in self.members:
            if any(self._is_measured_by_kubernetes(replica, metric) for metric in UTILIZATIONS):
                namespaces.add(replica.namespace)
        return namespaces

    def _started(self) -> list[Replica]:
        return [replica for replica in self._all if replica.phase not in ("starting", "gone")]

    def _reporting(self) -> list[Replica]:
        return [replica for replica in self._all if replica.is_reporting]

    def _misses_traffic(self) -> bool:
        if self._demand is None or not (self._demand.requests_per_s or self._demand.in_flight):
            return False
        reporting = self._reporting()
        requests_per_s = sum(replica.metric("requests") or 0.0 for replica in reporting)
        in_flight = sum(replica.metric("in_flight") or 0.0 for replica in reporting)
        return requests_per_s <= SEEN_SHARE_MIN * self._demand.requests_per_s and in_flight <= SEEN_SHARE_MIN * self._demand.in_flight

    def _measured(self, replica: Replica, metric: str, of: str = "limit") -> float | None:
        """Return None for what cannot be measured, which holds the count. An idle sidecar's value would lower it."""
        if not self._is_measured_by_kubernetes(replica, metric):
            is_unseen = self._is_bypassed and metric in INGRESS_METRICS
            return replica.metric(metric) if replica.is_reporting and not is_unseen else None
        sample = self._sample(replica)
        if of == "request":
            whole = _requested(replica.pod, metric) if replica.pod is not None else None
        else:
            whole = replica.metric(f"{metric}_capacity") or self._capacity[metric]
        return sample.amounts[metric] / whole if sample is not None and whole else None

    def _is_measured_by_kubernetes(self, replica: Replica, metric: str) -> bool:
        if metric not in UTILIZATIONS:
            return False
        return _is_sidecars(replica, metric) or (replica.pod is not None and replica.metric(metric) is None)

    def _sample(self, replica: Replica) -> UsageSample | None:
        return self._usage.sample(replica) if self._usage is not None else None

    def _is_cpu_from_start_up(self, replica: Replica, wall: float) -> bool:
        pod = replica.pod
        if pod is None or pod.started_at is None or wall >= pod.started_at + CPU_START_UP_S:
            return False
        sample = self._sample(replica) if self._is_measured_by_kubernetes(replica, "cpu") else None
        began_at = sample.began_at if sample is not None and sample.began_at is not None else wall
        return not pod.is_ready or began_at < (pod.readiness_changed_at or 0.0)


def _is_sidecars(replica: Replica, metric: str) -> bool:
    """An injected agent marks its own `cpu` and `memory` by adding the application's capacity, which may be 0."""
    return replica.metric(f"{metric}_capacity") is not None


def _requested(pod: Pod, metric: str) -> float | None:
    """Return the application's request, or None if a container has none, as the HPA does. A request defaults to the limit."""
    own = pod.spec.resources
    holders = [own] if metric in own.requests else [one.resources for one in pod.containers if one.name != SIDECAR]
    amounts = [amount(holder.requests.get(metric) or holder.limits.get(metric)) for holder in holders]
    return None if None in amounts else float(sum(filter(None, amounts)))
