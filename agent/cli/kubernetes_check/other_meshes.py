"""Finds what is left of Linkerd and Istio in the namespaces that have moved to Pilotfish, which follows none of it."""

from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Final

from agent.cli.kubectl import Kubectl
from agent.cli.kubernetes_check.objects import ClusterFinding, Object, Pods, annotations_of, error, labels_of, subject_of, template_of
from agent.fleet.injector.other_meshes import other_mesh_problem
from agent.fleet.injector.policy import Namespace

PAGE: Final = "docs/getting-started/migrating.md"
_REMOVE: Final = "Remove it."
_CALLERS: Final = "pilotfish.io/allow-callers, or authorization rules"
SETTINGS: Final = {
    "linkerd.io/inject": "",
    "istio-injection": "",
    "istio.io/rev": "",
    "istio.io/dataplane-mode": "",
    "sidecar.istio.io/inject": "",
    "config.linkerd.io/default-inbound-policy": "pilotfish.io/mtls",
    "config.linkerd.io/skip-outbound-ports": "pilotfish.io/exclude-outbound-ports",
    "traffic.sidecar.istio.io/excludeOutboundPorts": "pilotfish.io/exclude-outbound-ports",
    "config.linkerd.io/skip-inbound-ports": "pilotfish.io/exclude-inbound-ports",
    "traffic.sidecar.istio.io/excludeInboundPorts": "pilotfish.io/exclude-inbound-ports",
    "config.linkerd.io/skip-subnets": "pilotfish.io/exclude-outbound-networks",
    "traffic.sidecar.istio.io/excludeOutboundIPRanges": "pilotfish.io/exclude-outbound-networks",
    "config.linkerd.io/opaque-ports": "`appProtocol: tcp` on the Service's port",
    "config.linkerd.io/proxy-cpu-*": "pilotfish.io/cpu-request and cpu-limit",
    "sidecar.istio.io/proxyCPU*": "pilotfish.io/cpu-request and cpu-limit",
    "config.linkerd.io/proxy-memory-*": "pilotfish.io/memory-request and memory-limit",
    "sidecar.istio.io/proxyMemory*": "pilotfish.io/memory-request and memory-limit",
    "config.linkerd.io/proxy-log-level": "pilotfish.io/log-level",
    "sidecar.istio.io/logLevel": "pilotfish.io/log-level",
    "timeout.linkerd.io/*": "pilotfish.io/timeout on the Service, or a route's `timeouts`",
    "retry.linkerd.io/*": "pilotfish.io/retries on the Service, or a route's `retry`",
    "balancer.linkerd.io/*": "`outlier` fields in pilotfish.io/policy",
    "*linkerd.io/*": "",
    "*istio.io/*": "",
}
"""Patterns of annotations and labels, with what replaces each. The first that matches counts."""
_OPT_OUTS: Final = ("disabled", "false", "none")
_INJECTION: Final = ("linkerd.io/inject", "istio-injection", "sidecar.istio.io/inject", "istio.io/dataplane-mode")
RESOURCES: Final = {
    "linkerd.io": {"serviceprofiles": "an HTTPRoute"},
    "policy.linkerd.io": {
        "httproutes": "an HTTPRoute of gateway.networking.k8s.io",
        "servers": "pilotfish.io/mtls",
        "serverauthorizations": _CALLERS,
        "authorizationpolicies": _CALLERS,
        "meshtlsauthentications": _CALLERS,
        "networkauthentications": "a NetworkPolicy",
        "egressnetworks": "a NetworkPolicy",
        "httplocalratelimitpolicies": "`application.rate_limits`",
    },
    "split.smi-spec.io": {"trafficsplits": "an HTTPRoute's weights, or pilotfish.io/canary"},
    "networking.istio.io": {
        "virtualservices": "an HTTPRoute",
        "destinationrules": "pilotfish.io/policy on the Service",
        "serviceentries": "an entry under `services`",
        "envoyfilters": "a plugin",
        "sidecars": "",
    },
    "security.istio.io": {
        "peerauthentications": "pilotfish.io/mtls",
        "authorizationpolicies": _CALLERS,
        "requestauthentications": "the `auth` plugin",
    },
}
"""By API group and plural."""


def check_settings(namespaces: Mapping[str, Namespace], objects: list[Object]) -> Iterator[ClusterFinding]:
    """`namespaces` are those that have moved. A workload that has opted out may still use the other mesh."""
    for name, namespace in namespaces.items():
        yield from _settings(f"namespace/{name}", {**namespace.labels, **namespace.annotations})
    for item in objects:
        template = template_of(item)
        settings = {**annotations_of(item), **labels_of(template), **annotations_of(template)}
        if item["metadata"]["namespace"] in namespaces and settings.get("pilotfish.io/inject") not in _OPT_OUTS:
            yield from _settings(subject_of(item), settings)


def _settings(subject: str, settings: Mapping[str, str]) -> Iterator[ClusterFinding]:
    for name, value in sorted(settings.items()):
        replacement = next((ours for pattern, ours in SETTINGS.items() if fnmatchcase(name, pattern)), None)
        if replacement is not None and not (name in _INJECTION and value in _OPT_OUTS):
            effect = "asks for a second mesh, so new pods may be refused" if name in _INJECTION else "has no effect on Pilotfish"
            yield error("other-mesh", subject, f"{name} {effect}", _remedy(replacement))


def check_resources(kubectl: Kubectl, scope: str, namespaces: Collection[str]) -> Iterator[ClusterFinding]:
    """Raises KubectlError."""
    for group, replacements in RESOURCES.items():
        for item in kubectl.custom_items(group, replacements, scope):
            if item["metadata"]["namespace"] in namespaces and not _is_for_gateways(item):
                plural = next(plural for plural in replacements if plural in _plurals(item["kind"]))
                yield error("other-mesh", subject_of(item), f"Pilotfish does not apply {plural}.{group}", _remedy(replacements[plural]))


def _plurals(kind: str) -> tuple[str, str]:
    return f"{kind.lower()}s", f"{kind.lower().removesuffix('y')}ies"


def _is_for_gateways(item: Object) -> bool:
    """Istio's ingress gateway can stay, and still applies such a VirtualService."""
    return "mesh" not in ((item.get("spec") or {}).get("gateways") or ["mesh"])


def check_proxies(pods: Pods) -> Iterator[ClusterFinding]:
    """Another webhook may have added its proxy after ours had run."""
    for pod in pods.all:
        if pod.agent is not None and (problem := other_mesh_problem(pod.container_names, {}, {})):
            yield error("other-mesh", pod.workload, problem, pod.restart)


def _remedy(replacement: str) -> str:
    return f"Replace it with {replacement} ({PAGE})." if replacement else _REMOVE
