"""Renews the webhook's certificate in its Secret, and the CA bundle in the webhook configuration."""

import base64
import datetime
from collections.abc import Sequence
from typing import Any

from agent.injector.certificates import believed, is_good, issue
from agent.runtime.kubernetes import Kubernetes, KubernetesError


async def renew(cluster: Kubernetes, namespace: str, secret: str, webhook: str, names: Sequence[str], now: datetime.datetime) -> str:
    """Make a certificate where there is no good one, and see that the API server believes it; what was done. Raises KubernetesError."""
    place = f"/api/v1/namespaces/{namespace}/secrets"
    try:
        there = await cluster.ask("GET", f"{place}/{secret}")
    except KubernetesError as error:
        if error.status != 404:
            raise
        there = None
    data = {key: base64.b64decode(value) for key, value in ((there or {}).get("data") or {}).items()}
    authority = data.get("ca.crt", b"")  # some issuers leave it out: then nobody can be told whom to believe
    if authority and is_good(data.get("tls.crt", b""), names, now):
        changed = await _believe(cluster, webhook, authority)
        return "the webhook's configuration has the authority again" if changed else "the certificate is good"
    made = issue(names, now)
    # First believed, then used: there is no moment at which the API server refuses the injector.
    await _believe(cluster, webhook, made.authority)
    fresh = {"tls.crt": made.certificate, "tls.key": made.key, "ca.crt": made.authority}
    encoded = {key: base64.b64encode(value).decode() for key, value in fresh.items()}
    if there is None:
        metadata = {"name": secret, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "pilotfish"}}
        document = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "kubernetes.io/tls", "data": encoded}
        await cluster.ask("POST", place, document)
    else:
        await cluster.ask("PUT", f"{place}/{secret}", {**there, "data": encoded})  # refused where another has changed it meanwhile
    return "a new certificate is there"


async def _believe(cluster: Kubernetes, webhook: str, authority: bytes) -> bool:
    """Put an authority into each webhook of a configuration; whether it was missing."""
    path = f"/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/{webhook}"
    there = await cluster.ask("GET", path)
    steps: list[dict[str, Any]] = [{"op": "test", "path": "/metadata/resourceVersion", "value": there["metadata"]["resourceVersion"]}]
    for index, one in enumerate(there.get("webhooks") or ()):
        before = base64.b64decode(one["clientConfig"].get("caBundle") or "")
        if not before.startswith(authority):
            bundle = base64.b64encode(believed(authority, before)).decode()
            steps.append({"op": "add", "path": f"/webhooks/{index}/clientConfig/caBundle", "value": bundle})
    if len(steps) == 1:
        return False
    await cluster.ask("PATCH", path, steps, "application/json-patch+json")
    return True
