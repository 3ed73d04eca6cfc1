"""What people get wrong in a cluster, many of them habits from Linkerd and Istio. The cluster runs examples/orders."""

import json
import shlex
from typing import NamedTuple


class Mistake(NamedTuple):
    """`says` is in the refusal or, if the mistake has an `undo`, in the output of the failed check."""

    command: str
    says: str
    undo: str = ""


def refused(target, annotation, says):
    return Mistake(f"kubectl -n shop annotate --overwrite {target} {annotation}", says)


def reported(verb, target, setting, says):
    return Mistake(f"kubectl -n shop {verb} {target} {setting}", says, f"kubectl -n shop {verb} {target} {setting.partition('=')[0]}-")


def created(group, kind, spec, says):
    manifest = {"apiVersion": f"{group}/v1", "kind": kind, "metadata": {"name": "mistake"}, "spec": spec}
    pipe = f"echo {shlex.quote(json.dumps(manifest))} | kubectl -n shop"
    return Mistake(f"{pipe} create --filename -", says, f"{pipe} delete --filename -")


def route(rules, says, port=80):
    parent = {"group": "core", "kind": "Service", "name": "orders", "port": port}
    return created("gateway.networking.k8s.io", "HTTPRoute", {"parentRefs": [parent], "rules": rules}, says)


def in_template(name, value, says):
    def patch(text):
        change = {"spec": {"template": {"metadata": {"annotations": {name: text}}}}}
        return f"kubectl -n shop patch deployment orders --patch {shlex.quote(json.dumps(change))}"

    return Mistake(patch(value), says, patch(None))


def callers(value, says):
    return refused("namespace shop", f"pilotfish.io/allow-callers={value}", says)


def new_pod(option, says):
    return Mistake(f"kubectl -n shop run mistake --image registry.example/orders:1 {option}", says)


def regex(value):
    return {"matches": [{"path": {"type": "RegularExpression", "value": value}}]}


MISTAKES = {
    "misspelt name on a Service": refused("service orders", "pilotfish.io/retrys=2", "did you mean pilotfish.io/retries?"),
    "caller list on a Service": refused("service orders", "pilotfish.io/allow-callers=/ns/shop/sa/web", "move it to the pod template"),
    "timeout in bare milliseconds": refused("service orders", "pilotfish.io/timeout=5000", "expected a unit: 5000ms"),
    "timeout on a headless Service": refused("service ledger", "pilotfish.io/timeout=1s", "move it to one with a ClusterIP"),
    "cache on a headless Service": refused("service ledger", "pilotfish.io/cache=true", "move it to one with a ClusterIP"),
    "caller without sa": callers("/ns/office/web", "expected /ns/NAMESPACE/sa/ACCOUNT"),
    "caller with serviceaccount": callers("/ns/office/serviceaccount/web", "expected /ns/NAMESPACE/sa/ACCOUNT"),
    "second proxy": new_pod("--annotations linkerd.io/inject=enabled", "`linkerd.io/inject: disabled`"),
    "Linkerd's identity": callers("web.office.serviceaccount.identity.linkerd.cluster.local", "such as /ns/shop/sa/web"),
    "Istio's principal": callers("cluster.local/ns/office/sa/web", "such as /ns/shop/sa/web"),
    "the other mesh's trust domain": callers("spiffe://istio.example/ns/office/sa/web", "in the trust domain cluster.local"),
    "Istio's spelling of a mode": refused("namespace shop", "pilotfish.io/mtls=STRICT", "expected one of disabled, permissive, strict"),
    "Linkerd's retry conditions": refused("service orders", "pilotfish.io/retries=5xx", "Expected `int`"),
    "timeout on a Namespace": refused("namespace shop", "pilotfish.io/timeout=1s", "belongs on a Service"),
    "ambient pod": new_pod("--labels istio.io/dataplane-mode=ambient", "`istio.io/dataplane-mode: none`"),
    "annotation on the Deployment": reported("annotate", "deployment orders", "pilotfish.io/mtls=strict", "Move it to the pod template."),
    "injection by annotation": reported("annotate", "namespace default", "pilotfish.io/inject=enabled", "Label it pilotfish.io/inject"),
    "mode as a label": reported("label", "namespace shop", "pilotfish.io/mtls=strict", "Make it an annotation."),
    "Istio's injection left on": reported("label", "namespace shop", "istio-injection=enabled", "asks for a second mesh"),
    "Linkerd's skipped ports": reported("annotate", "namespace shop", "config.linkerd.io/skip-outbound-ports=25", "exclude-outbound-ports"),
    "Linkerd's retries": reported("annotate", "service orders", "retry.linkerd.io/http=5xx", "Replace it with pilotfish.io/retries"),
    "canary without its Service": reported("annotate", "service orders", "pilotfish.io/canary=orders-v2", "found no Service orders-v2"),
    "Linkerd's name in a template": in_template("pilotfish.io/skip-outbound-ports", "25", "did you mean pilotfish.io/"),
    "route on the target port": route([{}], "no Service with a ClusterIP has this name and port", port=8080),
    "route with a POSIX class": route([regex("/[[:alpha:]]+")], "without POSIX classes"),
    "route to a missing backend": route(
        [{}, {**regex("/v2/.*"), "backendRefs": [{"name": "v2", "port": 80}]}], "backend v2.shop:80 is not"
    ),
    "ServiceProfile": created("linkerd.io", "ServiceProfile", {}, "Replace it with an HTTPRoute"),
    "PeerAuthentication": created("security.istio.io", "PeerAuthentication", {"mtls": {"mode": "STRICT"}}, "with pilotfish.io/mtls"),
}
