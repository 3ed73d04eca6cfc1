"""Restarts an instance through the Kubernetes Eviction API, which honours PodDisruptionBudgets, or through a signed webhook."""

import os
import re
from pathlib import Path
from typing import Final

from agent.core.webhook_signature import secret_of
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.failure.budget import Recovery
from agent.fleet.coordinator.scaling import webhook
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster

_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")


class RestartError(Exception):
    """The restart was refused or could not be requested."""


async def preflight(config: CoordinatorConfig, recovery: Recovery) -> str:
    """Check that a restart can be requested before any traffic moves. Returns the pod's UID, if any. Raises RestartError."""
    if config.recovery.mode == "evict":
        return await _evict(config, recovery, dry_run=True)
    try:
        secret_of(Path(config.scaling.webhook_secret_file).read_text(encoding="utf-8"))
    except (OSError, ValueError) as error:
        raise RestartError(f"coordinator.scaling.webhook_secret_file: {error}") from None
    return ""


async def restart(config: CoordinatorConfig, recovery: Recovery, now: float) -> None:
    """Safe to repeat: an eviction names the pod's UID, and a webhook keeps its `webhook-id`. Raises RestartError."""
    if config.recovery.mode == "evict":
        await _evict(config, recovery, dry_run=False)
        return
    url, identifier = config.recovery.webhook, f"recovery-{recovery.instance}-{recovery.started_at:.0f}"
    data = {name: getattr(recovery, name) for name in ("agent", "service", "region", "pod", "namespace", "signal", "evidence")}
    try:
        await webhook.deliver(url, config.scaling.webhook_secret_file, identifier, now, {"type": "recovery.restart", "data": data})
    except webhook.WebhookError as error:
        raise RestartError(str(error).replace(url, "webhook")) from None


async def _evict(config: CoordinatorConfig, recovery: Recovery, dry_run: bool) -> str:
    api = config.scaling.kubernetes
    server = api.server or own_cluster(os.environ)
    if not server:
        raise RestartError("no Kubernetes API; set coordinator.scaling.kubernetes.server")
    if not _NAME.fullmatch(recovery.pod) or not _NAME.fullmatch(recovery.namespace):
        raise RestartError("the agent reports no pod; set POD_NAME and POD_NAMESPACE in its environment")
    client = Kubernetes(server, api.token_file, api.authorities)
    path, uid = f"/api/v1/namespaces/{recovery.namespace}/pods/{recovery.pod}", recovery.pod_uid
    try:
        if dry_run:
            metadata = (await client.ask("GET", path))["metadata"]
            if not metadata.get("ownerReferences"):
                raise RestartError("the pod has no controller that would replace it")
            uid = metadata["uid"]
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": recovery.pod, "namespace": recovery.namespace},
            "deleteOptions": {"preconditions": {"uid": uid}},
        }
        await client.ask("POST", f"{path}/eviction" + ("?dryRun=All" if dry_run else ""), eviction)
    except KubernetesError as error:
        if dry_run or error.status not in (404, 409):  # otherwise that pod is already gone
            raise RestartError(str(error)) from None
    finally:
        await client.close()
    return uid
