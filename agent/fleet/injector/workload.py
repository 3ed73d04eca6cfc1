"""Names the workload that a pod belongs to."""

import re
from collections.abc import Mapping
from typing import Any, Final

_TEMPLATE_HASHES: Final = ("pod-template-hash", "rollouts-pod-template-hash")
"""The labels with which Deployments and Argo Rollouts extend their name to that of a ReplicaSet."""
_SCHEDULED: Final = re.compile(r"-\d{8,10}$")
"""A CronJob names each Job after its scheduled minute."""


def workload_name(metadata: Mapping[str, Any]) -> str:
    """The name of the Deployment, CronJob or other controller, which outlasts pods and rollouts. It needs no API request."""
    labels = metadata.get("labels") or {}
    owners = metadata.get("ownerReferences")
    for owner in owners if isinstance(owners, list) else ():
        if not isinstance(owner, dict) or not owner.get("controller") or not isinstance(owner.get("name"), str):
            continue
        name: str = owner["name"]
        if owner.get("kind") == "Job":
            return _SCHEDULED.sub("", name)
        for label in _TEMPLATE_HASHES:
            name = name.removesuffix(f"-{labels[label]}") if label in labels else name
        return name
    generated = str(metadata.get("generateName") or "").rstrip("-")
    return str(labels.get("app.kubernetes.io/name") or labels.get("app") or generated or metadata.get("name") or "")
