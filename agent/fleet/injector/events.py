"""Records Kubernetes Events."""

from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, Final

from agent.fleet.kubernetes.client import MERGE_PATCH, Kubernetes, KubernetesError
from agent.fleet.kubernetes.reflector import Metadata

RENEW_S: Final = 600.0
"""The API server deletes an Event an hour after its last write."""
MESSAGE_LENGTH_MAX: Final = 1024
_OBJECT_NAME_MAX: Final = 236
"""An Event's name has at most 253 characters, of which the digest takes 17."""


async def record_warning(api: Kubernetes, kind: str, metadata: Metadata, reason: str, message: str) -> bool:
    """Create an Event about a core object, or renew it. Returns whether it is new. Raises KubernetesError."""
    event = _warning(kind, metadata, reason, message[:MESSAGE_LENGTH_MAX])
    path = f"/api/v1/namespaces/{metadata.namespace or 'default'}/events"
    try:
        await api.ask("POST", path, event)
    except KubernetesError as error:
        if error.status == 409:
            await api.ask("PATCH", f"{path}/{event['metadata']['name']}", {"lastTimestamp": timestamp()}, MERGE_PATCH)
        elif error.status != 404 and "being terminated" not in str(error):  # its namespace accepts no more
            raise
        return False
    return True


def _warning(kind: str, metadata: Metadata, reason: str, message: str) -> dict[str, Any]:
    """Every replica derives the same name, so the API server refuses duplicates with 409."""
    digest = sha256((metadata.uid + message).encode()).hexdigest()[:16]
    return {
        "metadata": {"name": f"{metadata.name[:_OBJECT_NAME_MAX].rstrip('.-')}.{digest}"},
        "involvedObject": {"apiVersion": "v1", "kind": kind, "namespace": metadata.namespace, "name": metadata.name, "uid": metadata.uid},
        "type": "Warning",
        "reason": reason,
        "message": message,
        "source": {"component": "pilotfish"},
        "firstTimestamp": timestamp(),
        "lastTimestamp": timestamp(),
    }


def timestamp() -> str:
    """The current time in the API's format."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
