"""Rate-limits outgoing invalidations. Writes to one key are coalesced, and overflow becomes one invalidation of the namespace."""

from agent.core.cache.outbox import Outbox
from agent.core.objects.version import Version, covers


class PendingInvalidation:
    """A pending invalidation of one key or, if `version` is None, of the whole namespace."""

    __slots__ = ("key", "namespace", "version")

    def __init__(self, namespace: str, key: bytes, version: Version | None) -> None:
        self.namespace = namespace
        self.key = key
        self.version = version


class WrittenOutbox:
    """The queue of outgoing object invalidations. `now` is monotonic seconds."""

    def __init__(self) -> None:
        self.outbox = Outbox()
        self._versions: dict[str, dict[bytes, Version]] = {}
        """The newest version of each queued key."""
        self._wide: set[str] = set()
        """Namespaces with a pending namespace-wide invalidation."""

    def __len__(self) -> int:
        return len(self.outbox)

    def put(self, namespace: str, key: bytes, version: Version, now: float) -> None:
        """Queue the invalidation for a write."""
        widened = self.outbox.widened
        self.outbox.add(namespace, namespace.encode() + b"\0", key, now)
        if self.outbox.widened != widened:
            self._wide.add(namespace)
            self._versions.pop(namespace, None)
        if namespace in self._wide:
            return
        waiting = self._versions.setdefault(namespace, {})
        before = waiting.get(key)
        if before is None or not covers(before, version):
            waiting[key] = version

    def due(self, now: float) -> list[PendingInvalidation]:
        """Remove and return the invalidations that may be sent now."""
        found: list[PendingInvalidation] = []
        for order in self.outbox.due(now):
            if order.wide:
                self._wide.discard(order.service)
                found.append(PendingInvalidation(order.service, b"", None))
                continue
            waiting = self._versions[order.service]
            found.append(PendingInvalidation(order.service, order.target, waiting.pop(order.target)))
            if not waiting:
                del self._versions[order.service]
        return found

    def wait_s(self, now: float) -> float:
        """Return the seconds until the next invalidation is due, or -1.0 if none is queued."""
        return self.outbox.wait_s(now)
