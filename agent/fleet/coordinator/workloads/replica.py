"""The record of one replica of an application, from its pod and its agent. Either may be unknown."""

from typing import Final, Literal

from msgspec import Struct

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import AgentReport
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.coordinator.workloads.pods import PodDirectory
from agent.fleet.kubernetes.reflector import Key

Phase = Literal["starting", "ready", "unready", "terminating", "gone"]
"""A replica is unready if it has been ready, and now fails its health check or readiness probe."""
FAILING_SHARE: Final = 0.1
"""With this share of errors, a replica's low load says nothing about its capacity."""


class Replica(Struct, frozen=True):
    """`namespace` is empty outside Kubernetes, and `service` if the agent names none."""

    name: str
    namespace: str
    service: str
    phase: Phase
    agent: AgentRecord | None = None
    pod: Pod | None = None

    @property
    def report(self) -> AgentReport:
        """Its agent's last report, which is empty without an agent."""
        return self.agent.report if self.agent is not None else AgentReport()

    @property
    def is_leaving(self) -> bool:
        """Whether it is stopping or has stopped as planned. A crash does not count."""
        return self.phase in ("terminating", "gone")

    @property
    def is_serving(self) -> bool:
        return self.phase in ("ready", "unready")

    @property
    def application_is_ready(self) -> bool:
        """Unlike `phase`, this stays true while a terminating replica serves. It ignores an agent that only waits for its shard map."""
        if self.report.replica.application != "healthy":
            return False
        return self.pod is None or self.pod.is_ready or self.is_leaving

    @property
    def is_reporting(self) -> bool:
        return self.agent is not None and self.agent.state == "alive" and self.report.has_arrived

    @property
    def is_lost(self) -> bool:
        """Whether its agent has stopped reporting without leaving. The application may still be serving."""
        return self.agent is not None and self.agent.state == "dead" and not self.is_leaving

    @property
    def is_failing(self) -> bool:
        """Whether it fails its health check, fails requests, or takes requests and answers none."""
        if self.phase == "unready":
            return True
        ingress = self.report.services.get("application")
        if ingress is None:
            return False
        if ingress.errors_per_s and ingress.errors_per_s >= FAILING_SHARE * ingress.requests_per_s:
            return True
        return bool(ingress.in_flight and self.metric("requests") and ingress.p50_ms is None and not ingress.requests_per_s)

    def metric(self, name: str) -> float | None:
        """Look up a metric of the application by name, or any reported number by path, such as `vitals.loop_lag_ms`."""
        section, _, member = name.rpartition(".")
        members = self.report.raw.get(section) if section else self.report.replica.metrics
        value = members.get(member) if isinstance(members, dict) else None
        if isinstance(value, bool) or not isinstance(value, int | float):
            return None
        return float(value) if 0 <= value < float("inf") else None


def service_of(agent: AgentRecord) -> str:
    return agent.report.replica.service


def pod_key(agent: AgentRecord) -> Key:
    """Return the namespace and name of the agent's pod. The namespace is empty if it is unknown."""
    report = agent.report.replica
    if not report.namespace:
        return "", agent.id
    return report.namespace, report.pod or agent.id.removesuffix(f".{report.namespace}")


def replica_of(agent: AgentRecord, directory: PodDirectory | None = None) -> Replica:
    """Judge the replica beside an agent. Without a `directory`, only the agent's reports count."""
    key = namespace, name = pod_key(agent)
    pods = directory.in_namespace(namespace) if directory is not None and namespace else None
    pod = pods.get(key) if pods is not None else None
    is_removed = pods is not None and pod is None and agent.state == "dead"
    return Replica(name, namespace, service_of(agent), "gone" if is_removed else _phase(agent, pod), agent, pod)


def replica_in(pod: Pod, agent: AgentRecord | None, service: str) -> Replica:
    """Judge the replica in a pod, which may have no agent."""
    if agent is not None and agent.state == "left":  # only its container has restarted, or the pod is a new one of the same name
        agent = None
    return Replica(pod.metadata.name, pod.metadata.namespace, service, _phase(agent, pod), agent, pod)


def _phase(agent: AgentRecord | None, pod: Pod | None) -> Phase:
    """Take the worse of the two opinions: an agent sees a change sooner, and Kubernetes knows the pod's own probes."""
    by_agent = _phase_by_agent(agent) if agent is not None else "ready"
    if pod is None or by_agent == "gone":
        return by_agent
    if pod.has_ended:
        return "gone"
    if pod.is_deleted or by_agent == "terminating":
        return "terminating"
    if not pod.is_ready:
        return "unready" if pod.has_been_ready else "starting"
    return by_agent


def _phase_by_agent(agent: AgentRecord) -> Phase:
    if agent.state == "left":
        return "gone"
    if agent.draining:
        return "terminating"
    application, state = agent.report.replica.application, agent.report.state
    if application == "unhealthy":
        return "unready"
    if application == "starting" or (state is not None and not state.ready):
        return "starting"
    return "ready"
