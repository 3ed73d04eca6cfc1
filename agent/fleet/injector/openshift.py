"""Chooses the agent's UID on OpenShift, whose default policy admits only UIDs from the namespace's own range."""

import re
from typing import Final

from agent.fleet.kubernetes.client import Kubernetes

UID_RANGE: Final = "openshift.io/sa.scc.uid-range"


def last_uid(uid_range: str) -> int | None:
    """Of `FIRST/SIZE` or `FIRST-LAST`. Applications get the first, and the agent must differ, so a range of one UID gives None."""
    found = re.fullmatch(r"([0-9]{1,10})([/-])([0-9]{1,10})", uid_range)
    if found is None:
        return None
    first, number = int(found[1]), int(found[3])
    last = first + number - 1 if found[2] == "/" else number
    return last if first < last < 2**31 else None


async def agent_uid(api: Kubernetes, namespace: str) -> int | None:
    """None if the namespace has no usable range. Raises KubernetesError."""
    found = await api.ask("GET", f"/api/v1/namespaces/{namespace}")
    return last_uid((found["metadata"].get("annotations") or {}).get(UID_RANGE, ""))
