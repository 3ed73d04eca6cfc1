"""Recognizes health checks and scrapes, which are no demand for a service."""

from typing import Final

from agent.core.http.head import RequestHead

_PATHS: Final = frozenset({b"/healthz", b"/livez", b"/readyz"})
_GRPC_PREFIX: Final = b"/grpc.health.v1.Health/"
_USER_AGENTS: Final = (
    b"pilotfish-health",
    b"kube-probe/",
    b"Prometheus/",
    b"Blackbox Exporter/",
    b"vm_promscrape",
    b"Datadog Agent/",
    b"ELB-HealthChecker/",
    b"GoogleHC/",
    b"Envoy/HC",
    b"Consul Health Check",
)


def is_probe(head: RequestHead, health_path: bytes) -> bool:
    """`health_path` is the target of the service's own health check, if it has one."""
    if head.grpc:
        return head.target.startswith(_GRPC_PREFIX)
    if head.has_body or head.method == b"POST":
        return False
    if head.target in _PATHS or (head.target == health_path and health_path != b"/"):
        return True
    if head.get(b"x-prometheus-scrape-timeout-seconds") is not None:
        return True
    return (head.get(b"user-agent") or b"").startswith(_USER_AGENTS)
