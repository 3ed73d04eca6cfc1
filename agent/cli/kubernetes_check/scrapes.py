"""Finds the Prometheus scrapes that strict mTLS refuses, or will refuse."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from agent.cli.kubectl import Kubectl
from agent.cli.kubernetes_check.objects import (
    ClusterFinding,
    Object,
    Pod,
    Pods,
    annotations_of,
    error,
    finding,
    labels_of,
    selects,
    subject_of,
    target_port,
)
from agent.fleet.injector.constants import METRICS, PREFIX, PROBE_PORT
from agent.fleet.kubernetes.declared_probes import METRICS_PATH

_GROUP: Final = "monitoring.coreos.com"
_SCRAPERS: Final = "app.kubernetes.io/name in (prometheus,prometheus-agent)"
_RELABELING: Final = f"{{sourceLabels: [__address__], regex: '(.+):[0-9]+', replacement: '${{1}}:{PROBE_PORT}', targetLabel: __address__}}"


class Scrape(NamedTuple):
    subject: str
    pod: Pod
    port: int
    path: str | None
    scheme: str | None
    change: str
    """How to point the scrape at the agent."""


def find_monitors(kubectl: Kubectl) -> list[Object]:
    """Empty if the Prometheus Operator is not installed."""
    return kubectl.custom_items(_GROUP, ("servicemonitors", "podmonitors"), "--all-namespaces")


def find_scrapers(kubectl: Kubectl) -> list[Pod]:
    return Pods(kubectl.items("pods", "--all-namespaces", f"--selector={_SCRAPERS}")).all


def check_scrapes(monitors: list[Object], scrapers: list[Pod], services: list[Object], pods: Pods) -> Iterator[ClusterFinding]:
    if scrapers and all(pod.mtls != "disabled" and pod.is_redirected for pod in scrapers):
        return  # Prometheus has an identity
    scrapes = [scrape for monitor in monitors for scrape in _of_monitor(monitor, services, pods)]
    for scrape in (*scrapes, *_of_annotations(services, pods)):
        pod = scrape.pod
        if scrape.port == PROBE_PORT and pod.mtls != "disabled" and not pod.metrics:
            do = f"Annotate the pod template with `{METRICS}: PORT/PATH`."
            yield error("scrape", scrape.subject, f"scrapes the agent of {pod.workload}, which serves no application metrics", do)
        elif scrape.port and pod.guards(scrape.port):
            effect = "refuses it" if pod.refuses_plaintext else "will refuse it in strict mode"
            what = f"scrapes port {scrape.port} without mTLS, and {pod.workload} {effect}"
            yield finding("scrape", scrape.subject, what, _remedy(scrape), grave=pod.refuses_plaintext)


def _remedy(scrape: Scrape) -> str:
    target = f"{scrape.port}/{(scrape.path or '/metrics').removeprefix('/')}"
    served = scrape.pod.metrics
    if (scrape.scheme or "http").lower() != "http" or served not in ("", target):
        return f"The agent relays one plain HTTP endpoint for each pod, so list {scrape.port} in {PREFIX}exclude-inbound-ports."
    return scrape.change if served else f"Annotate the pod template with `{METRICS}: {target}`. {scrape.change}"


def _of_monitor(monitor: Object, services: list[Object], pods: Pods) -> Iterator[Scrape]:
    spec, change = monitor["spec"], f"In the endpoint, set `path: {METRICS_PATH}` and `relabelings: [{_RELABELING}]`."
    for endpoint in spec.get("endpoints") or spec.get("podMetricsEndpoints") or ():
        if monitor["kind"] == "ServiceMonitor":
            selected = [one for one in services if _is_monitored(monitor, one)]
            targets = [
                (pod, port) for service in selected for pod in pods.behind(service) for port in _service_ports(endpoint, service, pod)
            ]
        else:
            targets = [(pod, port) for pod in pods.all if _is_monitored(monitor, pod.manifest) for port in _pod_ports(endpoint, pod)]
        relabelings = endpoint.get("relabelings") or ()
        to_agent = any(
            one.get("targetLabel") == "__address__" and one.get("replacement", "").endswith(f":{PROBE_PORT}") for one in relabelings
        )
        for pod, port in targets:
            yield Scrape(subject_of(monitor), pod, PROBE_PORT if to_agent else port, endpoint.get("path"), endpoint.get("scheme"), change)


def _is_monitored(monitor: Object, item: Object) -> bool:
    namespaces = monitor["spec"].get("namespaceSelector") or {}
    in_scope = namespaces.get("any") or item["metadata"]["namespace"] in (
        namespaces.get("matchNames") or [monitor["metadata"]["namespace"]]
    )
    return bool(in_scope) and selects(monitor["spec"].get("selector"), labels_of(item))


def _service_ports(endpoint: Object, service: Object, pod: Pod) -> list[int]:
    """`port` names a port of the Service, and `targetPort` one of the pod."""
    if name := endpoint.get("port"):
        return [target_port(pod, port) for port in service["spec"].get("ports") or () if port.get("name") == name]
    return _pod_ports(endpoint, pod)


def _pod_ports(endpoint: Object, pod: Pod) -> list[int]:
    reference = endpoint.get("port") or endpoint.get("portNumber") or endpoint.get("targetPort")
    return [pod.port(reference)] if reference else [port["containerPort"] for port in pod.ports()]


def _of_annotations(services: list[Object], pods: Pods) -> Iterator[Scrape]:
    """The injector has already redirected those of a pod that names its port."""
    change = f"Set the annotations `prometheus.io/port: '{PROBE_PORT}'` and `prometheus.io/path: {METRICS_PATH}`."

    def scrapes(subject: str, annotations: dict[str, str], pod: Pod, all_ports: list[int]) -> Iterator[Scrape]:
        named = annotations.get("prometheus.io/port", "")
        for port in [int(named)] if named.isdecimal() else all_ports:
            yield Scrape(subject, pod, port, annotations.get("prometheus.io/path"), annotations.get("prometheus.io/scheme"), change)

    for service in services:
        if annotations_of(service).get("prometheus.io/scrape") == "true":
            for pod in pods.behind(service):
                ports = [target_port(pod, port) for port in service["spec"].get("ports") or ()]
                yield from scrapes(subject_of(service), annotations_of(service), pod, ports)
    for pod in pods.all:
        if pod.annotations.get("prometheus.io/scrape") == "true":
            yield from scrapes(pod.workload, pod.annotations, pod, [port["containerPort"] for port in pod.ports()])
