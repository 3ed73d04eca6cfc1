"""Recognizes another service mesh's proxy in a pod. Two meshes would each redirect the other's connections, in a loop."""

from collections.abc import Iterable, Mapping
from typing import Final

_LINKERD: Final = "Linkerd", "annotate the pod template with `linkerd.io/inject: disabled`, or remove that annotation from its Namespace"
_ISTIO: Final = "Istio", "label the pod template `sidecar.istio.io/inject: 'false'`, or remove its Namespace's label for Istio"
_PROXIES: Final = {
    "linkerd-proxy": _LINKERD,
    "linkerd-init": _LINKERD,
    "istio-proxy": _ISTIO,
    "istio-init": _ISTIO,
    "kuma-sidecar": ("Kuma", "label the pod template `kuma.io/sidecar-injection: disabled`"),
    "consul-dataplane": ("Consul", "annotate the pod template with `consul.hashicorp.com/connect-inject: 'false'`"),
}
AMBIENT: Final = "istio.io/dataplane-mode"


def other_mesh_problem(containers: Iterable[str], labels: Mapping[str, str], namespace_labels: Mapping[str, str]) -> str:
    """Why a pod with containers of these names cannot also have an agent, and the remedy. Empty if it can."""
    stay = "To leave it there for now, set pilotfish.io/inject to false"
    if names := sorted(_PROXIES.keys() & containers):
        mesh, remedy = _PROXIES[names[-1]]
        return f"the pod has {mesh}'s proxy ({names[-1]}), and can be in only one mesh: {remedy}. {stay}"
    if labels.get(AMBIENT, namespace_labels.get(AMBIENT)) == "ambient":
        return f"the pod is in Istio's ambient mesh, and can be in only one mesh: label the pod template `{AMBIENT}: none`. {stay}"
    return ""
