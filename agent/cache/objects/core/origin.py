"""Names the writer of a version, and tells from that name whether it ran in another Kubernetes namespace.

An origin is `AGENT_ID.RANDOM`. Releases after 0.9 append `-` and a hash of the namespace, which is empty outside Kubernetes. For 0.9,
the only evidence is the ID of an injected agent, which is `POD.NAMESPACE`.
"""

import os
from functools import lru_cache
from hashlib import blake2b
from typing import Final

ID_BYTES: Final = 48


def new_origin(agent_id: str, kubernetes_namespace: str) -> str:
    """Return a writer ID unique to this process. The clock is lost on restart, so earlier stamps must count as another writer's."""
    return f"{truncated(agent_id, ID_BYTES)}.{os.urandom(4).hex()}-{_hash(kubernetes_namespace)}"


@lru_cache(maxsize=1024)
def is_foreign(origin: str, own_id: str, kubernetes_namespace: str) -> bool:
    """Return whether the writer evidently ran outside this Kubernetes namespace."""
    writer_id, _, suffix = origin.rpartition(".")
    if namespace_hash := suffix.partition("-")[2]:
        return namespace_hash != _hash(kubernetes_namespace)
    return is_foreign_id(writer_id, own_id, kubernetes_namespace)


def is_foreign_id(agent_id: str, own_id: str, kubernetes_namespace: str) -> bool:
    """Like `is_foreign`, for an agent's ID, which may be truncated. It means nothing unless our own ID names our namespace."""
    _, dot, named = agent_id.rpartition(".")
    if not dot or not own_id.endswith(f".{kubernetes_namespace}"):
        return False
    may_be_truncated = len(agent_id.encode()) == ID_BYTES
    return not kubernetes_namespace.startswith(named) if may_be_truncated else named != kubernetes_namespace


def truncated(text: str, size_bytes: int) -> str:
    return text.encode("utf-8", "replace")[:size_bytes].decode("utf-8", "ignore")


def _hash(kubernetes_namespace: str) -> str:
    return blake2b(kubernetes_namespace.encode(), digest_size=3).hexdigest()
