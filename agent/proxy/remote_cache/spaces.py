"""Names the key space in which peers and tiers hold a service's responses.

Two Kubernetes namespaces may mean different services by one name, so each has its own space.
"""

from typing import Final

from agent.runtime.pod import pod_namespace

PREFIX: Final = "http."


def space_of(service: str) -> str:
    return PREFIX + service + _qualifier()


def service_of(space: str) -> str:
    return space.removeprefix(PREFIX).removesuffix(_qualifier())


def _qualifier() -> str:
    namespace = pod_namespace()
    return f"@{namespace}" if namespace else ""
