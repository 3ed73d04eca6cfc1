"""Finds Services whose traffic bypasses the agent, or whose outside callers it refuses."""

from collections.abc import Collection, Iterator
from typing import Final

from agent.app.registry import SIDECAR_PORTS
from agent.cli.kubernetes_check.finding import ClusterFinding, error, finding, warning
from agent.cli.kubernetes_check.objects import Object, Pod, Pods, subject_of, target_port, workloads
from agent.fleet.injector.constants import INGRESS_PORT, OWN_PORTS, PREFIX

_AGENT_PORTS: Final = OWN_PORTS | set(SIDECAR_PORTS)


def check_services(
    services: list[Object], pods: Pods, namespaces_with_mtls: set[str], reported: Collection[str] = ()
) -> Iterator[ClusterFinding]:
    """`reported`: the workloads whose lack of mTLS already has a finding with its remedy."""
    meshed = namespaces_with_mtls | {pod.namespace for pod in pods.all if pod.mtls != "disabled"}
    for service in services:
        backends, subject = pods.behind(service), subject_of(service)
        plaintext = [pod for pod in backends if pod.mtls == "disabled" and pod.workload not in reported]
        if plaintext and service["metadata"]["namespace"] in meshed:
            what = f"is served without mTLS by {workloads(plaintext)}"
            do = "Remove any opt-out or hostNetwork from these pods, and restart them."
            yield finding("service-without-mtls", subject, what, do, grave=any(pod.refuses_plaintext for pod in backends))
        for port in service["spec"].get("ports") or ():
            for pod in backends:
                if pod.agent is not None:
                    yield from _check_port(service, port, pod)


def _check_port(service: Object, port: Object, pod: Pod) -> Iterator[ClusterFinding]:
    subject, target = subject_of(service), target_port(pod, port)
    path = f"port {port['port']} reaches {pod.workload}"
    if port["protocol"] != "TCP":
        if pod.mtls != "disabled" and target not in _AGENT_PORTS:
            what = f"{path} over {port['protocol']}, which has no mTLS"
            yield warning("service-bypass", subject, what, "Restrict the port with a NetworkPolicy.")
    elif pod.guards(target):
        if pod.refuses_plaintext and (port.get("nodePort") or service["spec"].get("externalIPs")):
            do = f"Send outside callers through an ingress controller that has an agent, or list {target} in {PREFIX}exclude-inbound-ports."
            yield warning("service-outside-callers", subject, f"{path}, which refuses callers from outside the cluster", do)
    elif not target or target in _AGENT_PORTS:
        return
    elif target == pod.inbound_port and not pod.is_redirected:
        do = f"Set the port's targetPort to {INGRESS_PORT}."
        yield error("service-bypass", subject, f"{path} on {target}, past the agent and its inbound policy", do)
    elif pod.mtls != "disabled" and pod.is_redirected:
        do = f"Remove {target} from {PREFIX}exclude-inbound-ports, or restrict it with a NetworkPolicy."
        yield warning("service-bypass", subject, f"{path} on {target}, which is excluded from mTLS", do)
    elif pod.mtls != "disabled":
        do = f"Set {PREFIX}inbound-port to {target}, bind the application to 127.0.0.1, and set the port's targetPort to {INGRESS_PORT}."
        what = f"{path} on {target}, which is not redirected to the agent"
        yield finding("service-bypass", subject, what, do, grave=pod.refuses_plaintext)
