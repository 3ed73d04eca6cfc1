"""The blocking client, `Sidecar`. Any thread may call it; a call from an event loop blocks that loop.

with Sidecar() as sidecar:
    sidecar.kv.put("greeting", "hello")
    with sidecar.lock("nightly") as held:
        ...
"""

from collections.abc import Callable, Iterator
from typing import Any

from pilotfish import aio, ownership
from pilotfish import leases as async_leases
from pilotfish.credentials import Credentials
from pilotfish.documents import Level
from pilotfish.portal import Portal
from pilotfish.sync_documents import Documents, Persona
from pilotfish.sync_kv import Kv
from pilotfish.sync_objects import Objects
from pilotfish.sync_rooms import Rooms, Scene
from pilotfish.types import Consistency, Holder, LeaseInfo, Octets, Scope


class Lease:
    """A lease that is renewed in the background inside `with`, or after `keep_alive`."""

    def __init__(self, portal: Portal, lease: async_leases.Lease) -> None:
        self.id = lease.id
        self.ttl_s = lease.ttl_s
        self._portal = portal
        self._lease = lease

    @property
    def is_lost(self) -> bool:
        return self._lease.lost.is_set()

    @property
    def left_s(self) -> float:
        """Seconds until the lease expires unless renewed; 0 if it is lost."""
        return self._lease.left_s

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait up to `timeout_s` for the lease to be lost, and return whether it is."""
        return self._portal.run(async_leases.wait_lost(self._lease, timeout_s))

    def on_lost(self, call: Callable[[], None]) -> None:
        """Run `call` once on the SDK's thread when the lease is lost. The callback must not call the Sidecar."""
        self._portal.run(_soon(lambda: self._lease.on_lost(call)))

    def check(self) -> None:
        """Raise LeaseLost if the lease has ended."""
        self._portal.run(_soon(self._lease.check))

    def keep_alive(self) -> None:
        self._portal.run(_soon(self._lease.keep_alive))

    def keep_once(self) -> None:
        """Renew the lease now. Raises LeaseLost if it has ended."""
        self._portal.run(self._lease.keep_once())

    def revoke(self) -> None:
        self._portal.run(self._lease.revoke())

    def __enter__(self) -> "Lease":
        self.keep_alive()
        return self

    def __exit__(self, kind: object, *rest: object) -> None:
        self._portal.run(self._lease.__aexit__(kind, *rest))


class Leases:
    """Grant and inspect leases: `sidecar.leases`."""

    def __init__(self, portal: Portal, leases: async_leases.Leases) -> None:
        self._portal = portal
        self._leases = leases

    def grant(self, ttl_s: float = 10.0, *, timeout_s: float | None = None) -> Lease:
        """Create a lease. Renewal starts with `with` or `keep_alive`."""
        return Lease(self._portal, self._portal.run(self._leases.grant(ttl_s, timeout_s=timeout_s)))

    def get(self, id: int, *, timeout_s: float | None = None) -> LeaseInfo | None:
        """Return the lease's state, or None if it does not exist."""
        return self._portal.run(self._leases.get(id, timeout_s=timeout_s))

    def list(self, *, timeout_s: float | None = None) -> list[LeaseInfo]:
        """Return the first 1,000 leases."""
        return self._portal.run(self._leases.list(timeout_s=timeout_s))


class Held:
    """A held lock or leadership. See `pilotfish.ownership.Held` for how to use its fencing `token`."""

    def __init__(self, portal: Portal, held: ownership.Held) -> None:
        self.lease = Lease(portal, held.lease)
        self.name = held.name
        self.token = held.token
        self._portal = portal
        self._held = held

    @property
    def is_lost(self) -> bool:
        return self._held.lost.is_set()

    def on_lost(self, call: Callable[[], None]) -> None:
        """Run `call` once on the SDK's thread when the lease is lost. The callback must not call the Sidecar."""
        self.lease.on_lost(call)

    def check(self) -> None:
        """Raise LockLost if the lock is no longer held. Call this before each step that relies on it."""
        self._portal.run(_soon(self._held.check))

    def release(self) -> None:
        """Release the lock. If the agent is unreachable, the lock expires with its lease."""
        self._portal.run(self._held.release())

    def __enter__(self) -> "Held":
        return self

    def __exit__(self, kind: object, *rest: object) -> None:
        self._portal.run(self._held.__aexit__(kind, *rest))


class Leadership(Held):
    def proclaim(self, value: Octets, *, timeout_s: float | None = None) -> None:
        """Update the leader's published value. Raises LockLost if this client no longer leads."""
        held = self._held
        assert isinstance(held, aio.Leadership)
        self._portal.run(held.proclaim(value, timeout_s=timeout_s))


class Lock:
    """A distributed lock: `with sidecar.lock("nightly") as held`."""

    def __init__(self, portal: Portal, lock: aio.Lock) -> None:
        self.name = lock.name
        self._portal = portal
        self._lock = lock

    def acquire(self) -> Held:
        """Acquire the lock. Raises Locked if another client still holds it after `wait_s`."""
        return Held(self._portal, self._portal.run(self._lock.acquire()))

    def holder(self, *, timeout_s: float | None = None) -> Holder | None:
        """Return the current holder, or None if the lock is free."""
        return self._portal.run(self._lock.holder(timeout_s=timeout_s))

    def __enter__(self) -> Held:
        return Held(self._portal, self._portal.run(self._lock.__aenter__()))

    def __exit__(self, kind: object, *rest: object) -> None:
        self._portal.run(self._lock.__aexit__(kind, *rest))


class Election:
    """A leader election: `with sidecar.election("indexer").campaign("10.0.0.7:80") as leadership`."""

    def __init__(self, portal: Portal, election: aio.Election) -> None:
        self.name = election.name
        self._portal = portal
        self._election = election

    def campaign(self, value: Octets = b"", *, wait_s: float | None = None) -> Leadership:
        """Queue as a candidate and wait to become leader. Raises Locked after `wait_s`."""
        return Leadership(self._portal, self._portal.run(self._election.campaign(value, wait_s=wait_s)))

    def leader(self, *, timeout_s: float | None = None) -> Holder | None:
        """Return the current leader, or None."""
        return self._portal.run(self._election.leader(timeout_s=timeout_s))

    def observe(self) -> Iterator[Holder | None]:
        """Yield the current leader, then each change, indefinitely."""
        return self._portal.iterate(self._election.observe())


class Counter:
    """A shared signed 64-bit counter that wraps on overflow."""

    def __init__(self, portal: Portal, counter: aio.Counter) -> None:
        self.name = counter.name
        self._portal = portal
        self._counter = counter

    def add(self, amount: int = 1, *, timeout_s: float | None = None) -> int:
        """Add `amount` exactly once, even across retries, and return the new value."""
        return self._portal.run(self._counter.add(amount, timeout_s=timeout_s))

    def bump(self, amount: int = 1, *, fast: bool = False, timeout_s: float | None = None) -> None:
        """Add `amount` without returning the value."""
        self._portal.run(self._counter.bump(amount, fast=fast, timeout_s=timeout_s))

    def get(
        self, *, consistency: Consistency = "linearizable", max_staleness_s: float | None = None, timeout_s: float | None = None
    ) -> int:
        """Return the value, or 0 if the counter does not exist."""
        return self._portal.run(self._counter.get(consistency=consistency, max_staleness_s=max_staleness_s, timeout_s=timeout_s))

    def delete(self, *, timeout_s: float | None = None) -> int:
        """Delete the counter and return its last value."""
        return self._portal.run(self._counter.delete(timeout_s=timeout_s))


class Barrier:
    """`with sidecar.barrier("step", parties=3)`: all enter together, and leave together."""

    def __init__(self, portal: Portal, barrier: aio.Barrier) -> None:
        self.name = barrier.name
        self.parties = barrier.parties
        self._portal = portal
        self._barrier = barrier

    def enter(self) -> int:
        """Wait for all participants and return the barrier's generation. On timeout, withdraw and raise WaitOver."""
        return self._portal.run(self._barrier.enter())

    def leave(self) -> None:
        """Wait until all participants have left or died."""
        self._portal.run(self._barrier.leave())

    def __enter__(self) -> "Barrier":
        self.enter()
        return self

    def __exit__(self, kind: object, *rest: object) -> None:
        self._portal.run(self._barrier.__aexit__(kind, *rest))


class Cache:
    """The HTTP cache, `sidecar.cache`. See `pilotfish.admin.Cache` for the arguments."""

    def __init__(self, portal: Portal, cache: aio.Cache) -> None:
        self._portal = portal
        self._cache = cache

    def stats(self) -> dict[str, Any]:
        return self._portal.run(self._cache.stats())

    def list(self, *, service: str = "", host: str = "", prefix: str = "", limit: int = 100) -> list[dict[str, Any]]:
        return self._portal.run(self._cache.list(service=service, host=host, prefix=prefix, limit=limit))

    def purge(
        self,
        *,
        url: str | None = None,
        prefix: str | None = None,
        host: str | None = None,
        tag: str | None = None,
        service: str | None = None,
        everything: bool = False,
        soft: bool = False,
        cluster: bool = True,
        wait_s: float | None = None,
        after: str = "",
    ) -> dict[str, Any]:
        """Purge responses by exactly one of `url`, `prefix`, `host`, `tag`, `service` or `everything`."""
        work = self._cache.purge(
            url=url,
            prefix=prefix,
            host=host,
            tag=tag,
            service=service,
            everything=everything,
            soft=soft,
            cluster=cluster,
            wait_s=wait_s,
            after=after,
        )
        return self._portal.run(work)


class Cluster:
    """Cluster membership: `sidecar.cluster`. Methods raise NotConfigured if clustering is disabled."""

    def __init__(self, portal: Portal, cluster: aio.Cluster) -> None:
        self._portal = portal
        self._cluster = cluster

    def info(self) -> dict[str, Any]:
        return self._portal.run(self._cluster.info())

    def members(self) -> list[dict[str, Any]]:
        return self._portal.run(self._cluster.members())

    def health(self) -> dict[str, Any]:
        return self._portal.run(self._cluster.health())


class Sidecar:
    """A blocking, thread-safe client of the local agent. Create one per process, after any fork. Arguments: see `AsyncSidecar`."""

    def __init__(
        self,
        api: str | None = None,
        admin: str | None = None,
        *,
        timeout_s: float = aio.TIMEOUT_S,
        session_ttl_s: float = aio.SESSION_TTL_S,
        owner: str = "",
        scope: Scope = "local",
        credentials: Credentials | None = None,
    ) -> None:
        self._async = aio.AsyncSidecar(
            api, admin, timeout_s=timeout_s, session_ttl_s=session_ttl_s, owner=owner, scope=scope, credentials=credentials
        )
        self._portal = Portal()
        self.kv = Kv(self._portal, self._async.kv)
        self.leases = Leases(self._portal, self._async.leases)
        self.objects = Objects(self._portal, self._async.objects)
        self.rooms = Rooms(self._portal, self._async.rooms)
        self.documents = Documents(self._portal, self._async.documents)
        self.cache = Cache(self._portal, self._async.cache)
        self.cluster = Cluster(self._portal, self._async.cluster)

    def persona(self, name: str, *, consistency: Level | None = None, session: Documents | None = None) -> Persona:
        """Return an AI persona's replicated state. `session` defaults to `documents`."""
        return Persona(self._portal, self._async.persona(name, consistency=consistency, session=(session or self.documents).asynchronous))

    def lock(self, name: str, *, ttl_s: float = 10.0, wait_s: float | None = None) -> Lock:
        """Return a lock that is renewed while this process runs and expires `ttl_s` after it dies."""
        return Lock(self._portal, self._async.lock(name, ttl_s=ttl_s, wait_s=wait_s))

    def election(self, name: str, *, ttl_s: float = 10.0) -> Election:
        return Election(self._portal, self._async.election(name, ttl_s=ttl_s))

    def counter(self, name: str) -> Counter:
        return Counter(self._portal, self._async.counter(name))

    def barrier(self, name: str, parties: int, *, ttl_s: float = 10.0, wait_s: float | None = None) -> Barrier:
        """Return one participant's handle on a barrier of `parties` participants. Each thread needs its own handle."""
        return Barrier(self._portal, self._async.barrier(name, parties, ttl_s=ttl_s, wait_s=wait_s))

    def scene(self, name: str) -> Scene:
        """Return a totally ordered event log with turn-taking."""
        return Scene(self._portal, self._async.scene(name))

    def status(self) -> dict[str, Any]:
        """Return the agent's local view of the consensus group."""
        return self._portal.run(self._async.status())

    def agent_status(self) -> dict[str, Any]:
        """Return the agent's uptime, services and last reload result."""
        return self._portal.run(self._async.agent_status())

    def is_ready(self) -> bool:
        """Return whether the agent accepts requests. An unreachable agent gives False, not an exception."""
        return self._portal.run(self._async.is_ready())

    def close(self) -> None:
        """Revoke the leases being renewed, then close the session and connections. In a forked child, leaves the parent's alone."""
        if self._portal.is_anothers:
            return
        self._portal.run(self._async.close())
        self._portal.close()

    def __enter__(self) -> "Sidecar":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def _soon(call: Callable[[], None]) -> None:
    """Wrap a function so that the portal runs it on the event loop's thread."""
    call()
