"""Renews a serving certificate in its Secret, and publishes its CA to the webhook configuration or APIService that calls the server."""

import base64
import datetime
import json
from collections.abc import Sequence
from typing import Any, Final

from agent.fleet.injector.certificates import is_good, issue, trust_bundle
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError

WEBHOOKS: Final = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
API_SERVICES: Final = "/apis/apiregistration.k8s.io/v1/apiservices"
_AUTHENTICATION: Final = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"


async def renew(
    cluster: Kubernetes, namespace: str, secret: str, caller: str, names: Sequence[str], now: datetime.datetime, kind: str = WEBHOOKS
) -> str:
    """Issue a certificate unless a good one exists, and describe what was done. Raises KubernetesError.

    `caller` names an object of `kind`. For an APIService, the Secret also gets the aggregation layer's CA and client names.
    """
    secrets = f"/api/v1/namespaces/{namespace}/secrets"
    try:
        existing = await cluster.ask("GET", f"{secrets}/{secret}")
    except KubernetesError as error:
        if error.status != 404:
            raise
        existing = None
    stored = {key: base64.b64decode(value) for key, value in ((existing or {}).get("data") or {}).items()}
    data = dict(stored)
    good = data.get("ca.crt") and is_good(data.get("tls.crt", b""), names, now)  # some issuers omit ca.crt
    if not good:
        issued = issue(names, now)
        data = {"tls.crt": issued.certificate, "tls.key": issued.key, "ca.crt": issued.authority}
    if kind == API_SERVICES:
        data |= await _aggregation_clients(cluster)
    # The CA goes first, so that the API server never meets a certificate that it does not trust.
    published = await publish_ca(cluster, f"{kind}/{caller}", data["ca.crt"])
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    if existing is None:
        metadata = {"name": secret, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "pilotfish"}}
        document = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "kubernetes.io/tls", "data": encoded}
        await cluster.ask("POST", secrets, document)
    elif data != stored:
        await cluster.ask("PUT", f"{secrets}/{secret}", {**existing, "data": encoded})  # fails after a concurrent change
    if not good:
        return "issued a new certificate"
    return "restored the CA bundle" if published else "the certificate is good"


async def _aggregation_clients(cluster: Kubernetes) -> dict[str, bytes]:
    """The Secret's keys that identify the API server. Its name differs between distributions, and some list none, which allows any."""
    settings = (await cluster.ask("GET", _AUTHENTICATION)).get("data") or {}
    ca = settings.get("requestheader-client-ca-file")
    if not ca:
        raise KubernetesError("the aggregation layer is off: the API server has no --requestheader-client-ca-file")
    names = json.loads(settings.get("requestheader-allowed-names") or "[]") or []
    return {"client-ca.crt": str(ca).encode(), "client-names.json": json.dumps(names).encode()}


async def publish_ca(cluster: Kubernetes, path: str, authority: bytes) -> bool:
    """Add a CA to every `caBundle` of an object. Returns whether any lacked it."""
    current = await cluster.ask("GET", path)
    holders = {f"/webhooks/{index}/clientConfig": one["clientConfig"] for index, one in enumerate(current.get("webhooks") or ())}
    if "spec" in current:
        holders["/spec"] = current["spec"]
    steps: list[dict[str, Any]] = []
    for pointer, holder in holders.items():
        before = base64.b64decode(holder.get("caBundle") or "")
        if authority not in before:
            steps.append({"op": "add", "path": f"{pointer}/caBundle", "value": base64.b64encode(trust_bundle(authority, before)).decode()})
    if steps:
        unchanged = {"op": "test", "path": "/metadata/resourceVersion", "value": current["metadata"]["resourceVersion"]}
        await cluster.ask("PATCH", path, [unchanged, *steps], "application/json-patch+json")
    return bool(steps)
