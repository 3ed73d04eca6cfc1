"""Per-cluster background tasks: active health checks and DNS resolution."""

import asyncio
from collections.abc import Callable

from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import HealthCheck
from agent.proxy.routing.endpoint import Endpoint, EndpointSpec
from agent.proxy.upstream.dialer import PLAIN, Connector, Dialer
from agent.runtime.resolver import Lookup, is_name, system_lookup
from agent.runtime.sockets import SHORTAGES

JITTER = 0.1
"""Jitter in either direction, as a fraction of the check interval."""
PROBES_MAX = 64
"""Maximum concurrent checks per service."""
RETRY_S = 1.0
"""DNS retry interval while no name has resolved."""


async def probe(endpoint: Endpoint | EndpointSpec, check: HealthCheck, http2: bool = False, dialer: Dialer = PLAIN) -> bool | None:
    """Run one health check and return whether it passed, or None if this process is out of file descriptors."""
    try:
        async with asyncio.timeout(check.timeout):
            reader, writer = await dialer.open_stream(endpoint.host, endpoint.port, "h2" if check.grpc or http2 else "")
            try:
                if check.grpc or (http2 and check.path):
                    from agent.proxy.http2.health import is_healthy

                    return await is_healthy(reader, writer, check, check.host or (endpoint.address if endpoint.port else "localhost"))
                if not check.path:
                    return True
                host = check.host or dialer.host or endpoint.address
                request = f"GET {check.path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: pilotfish-health\r\nConnection: close\r\n\r\n"
                writer.write(request.encode("latin-1"))
                line = await reader.readline()
                words = line.split(b" ", 2)
                return len(words) >= 2 and words[1][:1] == b"2"
            finally:
                writer.close()
    except (OSError, ValueError) as error:
        return None if isinstance(error, OSError) and error.errno in SHORTAGES else False


class Streak:
    """Derives the health state, `good`, from consecutive check results."""

    def __init__(self, good: bool) -> None:
        self.good = good
        self._length = 0

    def add(self, result: bool, check: HealthCheck) -> bool:
        """Record a result and return whether `good` changed."""
        self._length = max(self._length, 0) + 1 if result else min(self._length, 0) - 1
        if self.good != result and (self._length >= check.healthy or -self._length >= check.unhealthy):
            self.good = result
            return True
        return False


async def check_health(cluster: Cluster, random: Callable[[], float], connector: Connector) -> None:
    """Check every endpoint of a cluster periodically until cancelled.

    `random` returns a random number in [0, 1]. Intervals are jittered by 10%, so that agents started together do not stay synchronized.
    """
    check = cluster.service.health
    streaks: dict[str, Streak] = {}
    loop = asyncio.get_running_loop()
    slots = asyncio.Semaphore(PROBES_MAX)

    async def one(endpoint: Endpoint) -> bool | None:
        async with slots:
            return await probe(endpoint, check, http2=cluster.service.protocol == "http2", dialer=connector.dialer(cluster, endpoint))

    while True:
        endpoints = list(cluster.endpoints)
        results = await asyncio.gather(*(one(endpoint) for endpoint in endpoints))
        streaks = {endpoint.address: streaks.get(endpoint.address) or Streak(endpoint.healthy) for endpoint in endpoints}
        for endpoint, good in zip(endpoints, results, strict=True):
            streak = streaks[endpoint.address]
            streak.good = endpoint.healthy
            if good is not None and streak.add(good, check):
                cluster.set_health(endpoint.address, good, loop.time())
        await asyncio.sleep(check.interval * (1.0 + JITTER * (2.0 * random() - 1.0)))


class ResolvedEndpoints:
    """Resolves a service's endpoint names independently. A name that stops resolving keeps its last addresses."""

    def __init__(self, specs: list[EndpointSpec], lookup: Lookup = system_lookup) -> None:
        self._specs = specs
        self._lookup = lookup
        self._known: dict[tuple[str, int], list[str]] = {}
        self.failing: dict[str, str] = {}
        """The error for each name that currently fails to resolve."""

    async def resolve(self) -> list[EndpointSpec]:
        """Resolve every name once. The result omits names that have never resolved."""
        names = sorted({(spec.host, spec.port) for spec in self._specs if spec.port and is_name(spec.host)})
        await asyncio.gather(*(self._ask(host, port) for host, port in names))
        found: dict[str, EndpointSpec] = {}
        for spec in self._specs:
            hosts = self._known.get((spec.host, spec.port), []) if (spec.host, spec.port) in names else [spec.host]
            for host in hosts:
                origin = "dns" if host != spec.host else spec.origin
                one = EndpointSpec(
                    host, spec.port, spec.weight, spec.zone, spec.region, origin, spec.identity, spec.host if host != spec.host else ""
                )
                found.setdefault(one.address, one)
        return list(found.values())

    async def _ask(self, host: str, port: int) -> None:
        try:
            addresses = await self._lookup(host, port)
        except OSError as error:
            self.failing[host] = str(error)
            return
        if addresses:
            self._known[(host, port)] = addresses
            self.failing.pop(host, None)
        else:
            self.failing[host] = "no address"


async def keep_resolved(
    cluster: Cluster, specs: list[EndpointSpec], on_resolved: Callable[[list[EndpointSpec]], None], lookup: Lookup = system_lookup
) -> None:
    """Resolve a cluster's names periodically until cancelled, passing the endpoints to `on_resolved`."""
    loop = asyncio.get_running_loop()
    names = ResolvedEndpoints(specs, lookup)
    failing: set[str] = set()
    provisional = not cluster.endpoints
    if provisional:
        on_resolved(specs)  # until the first result, requests dial the names and so wait for DNS instead of failing
    while True:
        found = await names.resolve()
        now = loop.time()
        for host in sorted(set(names.failing) - failing):
            cluster.note(now, "name does not resolve", host=host, error=names.failing[host])
        for host in sorted(failing - set(names.failing)):
            cluster.note(now, "name resolves again", host=host)
        failing = set(names.failing)
        if found or provisional:
            provisional = False
            on_resolved(found)
        await asyncio.sleep(cluster.service.dns.refresh if found else min(RETRY_S, cluster.service.dns.refresh))
