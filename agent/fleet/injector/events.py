"""Builds Kubernetes Events."""

from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, Final

from agent.fleet.kubernetes.reflector import Metadata

_OBJECT_NAME_MAX: Final = 236
"""An Event's name has at most 253 characters, of which the digest takes 17."""


def warning_event(kind: str, metadata: Metadata, reason: str, message: str) -> dict[str, Any]:
    """A warning about a core object. Every replica derives the same name, so the API server refuses duplicates with 409."""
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
