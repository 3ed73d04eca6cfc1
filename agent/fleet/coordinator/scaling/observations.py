"""Finds each policy's replicas and demand among the agents' reports and the pods."""

from collections.abc import Container, Iterable
from typing import NamedTuple

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.scaling.workload import Demand, PodUsage, Workload
from agent.fleet.coordinator.workloads.pods import PodDirectory, selects
from agent.fleet.coordinator.workloads.replica import Replica, pod_key, replica_in, replica_of, service_of
from agent.fleet.kubernetes.reflector import Key


class Scope(NamedTuple):
    """What a policy covers."""

    name: str
    """The policy's: SERVICE, or SERVICE.NAMESPACE."""
    namespaces: tuple[str, ...] = ()
    """Empty until a replica in Kubernetes has been seen."""
    resource: str = ""
    """The name of the resource that it scales, if any."""
    selectors: tuple[str, ...] = ()
    """Those of that resource and its further pools."""

    def called_as(self) -> set[str]:
        """Return the names under which callers may know the service. A discovered Service's name also has a port."""
        names = {self.name, self.resource or self.name}
        return {self.name, *(f"{name}.{namespace}" for name in names for namespace in self.namespaces)}


class _Calls(NamedTuple):
    namespace: str
    """The caller's."""
    demand: Demand


class Observations:
    """A snapshot of the fleet, built in one pass over the agents. `policies` holds the names of all policies."""

    def __init__(
        self, agents: Iterable[AgentRecord], usage: PodUsage | None = None, pods: PodDirectory | None = None, policies: Container[str] = ()
    ) -> None:
        self._usage = usage
        self._pods = pods
        self._by_name: dict[str, list[AgentRecord]] = {}
        self._by_pod: dict[Key, AgentRecord] = {}
        self._calls: dict[str, list[_Calls]] = {}
        self._unknown = 0
        """Agents known only from the store. Each could be a replica of any service."""
        for record in agents:
            if record.state == "left":
                continue
            if not record.report.has_arrived:
                self._unknown += not record.draining
                continue
            key = pod_key(record)
            self._by_pod[key] = record
            self._add_replica(record, key[0], policies)
            if record.state != "dead":
                self._add_calls(record, key[0])

    def _add_replica(self, record: AgentRecord, namespace: str, policies: Container[str]) -> None:
        service = service_of(record)
        qualified = f"{service}.{namespace}"
        if service and namespace:
            self._by_name.setdefault(qualified, []).append(record)
        if service and qualified not in policies:
            self._by_name.setdefault(service, []).append(record)

    def _add_calls(self, record: AgentRecord, namespace: str) -> None:
        for name, stats in record.report.services.items():
            uncached_per_s = (stats.requests_per_s - stats.probes_per_s) * (1 - (stats.hit_ratio or 0.0))
            demand = Demand(max(uncached_per_s, 0.0), max(stats.in_flight - stats.probes_open, 0), stats.tunnels_per_s)
            self._calls.setdefault(without_port(name), []).append(_Calls(namespace, demand))

    def namespaces(self, name: str) -> tuple[str, ...]:
        """Return the namespaces in which live agents report the service."""
        found = {pod_key(record)[0] for record in self._by_name.get(name, ()) if record.state != "dead"}
        return tuple(sorted(found - {""}))

    def workload(self, scope: Scope) -> Workload:
        members = [record for record in self._by_name.get(scope.name, ()) if _is_within(record, scope)]
        named = [replica_of(record, self._pods) for record in members]
        selected = self._selected(scope, named)
        replicas = named if selected is None else selected
        outside = [namespace for namespace in self.namespaces(scope.name) if scope.namespaces and namespace not in scope.namespaces]
        unknown = self._unknown if selected is None else 0
        return Workload(replicas, selected is not None, unknown, self._demand(scope, outside), outside, self._usage)

    def _selected(self, scope: Scope, named: list[Replica]) -> list[Replica] | None:
        """Return a replica for each pod of the scaled resource. None if the pods are unknown, or cannot be matched with the agents."""
        if self._pods is None or not scope.selectors or not all(scope.selectors):
            return None
        pods = self._pods.in_namespace(scope.namespaces[0])
        if pods is None:
            return None
        own = [pod for pod in pods.values() if any(selects(selector, pod.metadata.labels) for selector in scope.selectors)]
        names = {pod.metadata.name for pod in own}
        if any(
            not replica.namespace and replica.is_reporting and not replica.is_leaving and replica.name not in names for replica in named
        ):
            return None
        return [replica_in(pod, self._by_pod.get(pod.key) or self._by_pod.get(("", pod.metadata.name)), scope.name) for pod in own]

    def _demand(self, scope: Scope, outside: Container[str]) -> Demand | None:
        """Sum the callers' demand. One in a namespace with replicas of its own means those by the plain name."""
        found = [
            calls.demand
            for name in scope.called_as()
            for calls in self._calls.get(name, ())
            if name != scope.name or calls.namespace not in outside
        ]
        return Demand(*map(sum, zip(*found, strict=True))) if found else None


def without_port(name: str) -> str:
    """Turn a discovered Service's name, NAME.NAMESPACE:PORT, into NAME.NAMESPACE."""
    return name.partition(":")[0]


def _is_within(record: AgentRecord, scope: Scope) -> bool:
    namespace = pod_key(record)[0]
    return not namespace or not scope.namespaces or namespace in scope.namespaces
