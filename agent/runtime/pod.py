"""The Kubernetes pod in which the agent runs."""

import os


def pod_namespace() -> str:
    """Return the pod's namespace, or an empty string outside Kubernetes."""
    return os.environ.get("POD_NAMESPACE", "")
