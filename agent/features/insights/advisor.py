"""Advice from one agent's traffic: routes worth caching, exhausted connection pools, and peak resource use."""

import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import yaml

from agent.core.anomaly.observations import INGRESS, Advice, Sizing
from agent.core.failure.config import InsightsConfig
from agent.features.insights.sampler import pool_usage
from agent.framework.load import waiting
from agent.proxy.datapath import DataPath
from agent.proxy.telemetry.counters import PASS
from agent.proxy.telemetry.request_record import RequestRecord

TTL_S: Final = 10
RECORDS_MAX: Final = 1_024
ROUTES_MAX: Final = 256
ADVICE_MAX: Final = 10
DECAY: Final = 0.99
QUEUE_SAMPLES: Final = 12
SIZING_BUCKETS: Final = 24
_PREFIX: Final = re.compile(rb"(?:/api)?(?:/v\d{1,2})?/[A-Za-z][A-Za-z_.-]{0,31}(?=[/?]|$)")
"""Only leading segments that look like names leave the agent, never IDs or queries."""
_PROBES: Final = re.compile(rb"/(health|ready|live|ping|metrics|status)")


@dataclass(slots=True)
class _Route:
    requests: float = 0.0
    repeats: float = 0.0
    saved_s: float = 0.0


def _fragment(service: str, settings: dict[str, object]) -> str:
    return yaml.safe_dump({INGRESS: settings} if service == INGRESS else {"services": {service: settings}}, sort_keys=False)


def _cache_candidate(record: RequestRecord) -> bool:
    head = record.head
    if record.outcome != PASS or record.status != 200 or head.method != b"GET" or _PROBES.search(head.path):
        return False
    personal = any(head.get(name) is not None for name in (b"authorization", b"cookie", b"x-api-key"))
    return not personal and b"event-stream" not in (head.get(b"accept") or b"")


class Advisor:
    """Reads the records that the proxy keeps for `pilotfish why`, so it adds nothing to the request path."""

    def __init__(self, path: DataPath, config: InsightsConfig) -> None:
        self._path = path
        self._config = config
        self._last_record: RequestRecord | None = None
        self._routes: dict[tuple[str, str], _Route] = {}
        self._fetched_at: dict[int, float] = {}
        self._queues: dict[str, deque[int]] = {}
        self._peaks: dict[str, dict[int, float]] = {}
        self._measured_since: dict[str, float] = {}

    def observe(self, now: float, usage: dict[str, float]) -> None:
        self._replay_requests()
        self._queues = {name: self._queues.get(name, deque(maxlen=QUEUE_SAMPLES)) for name in self._path.clusters}
        for name, cluster in self._path.clusters.items():
            self._queues[name].append(sum(map(waiting, cluster.endpoints)) if pool_usage(cluster) >= 1 else 0)
        bucket = int(now * SIZING_BUCKETS / self._config.sizing_window)
        for resource, value in usage.items():
            self._measured_since.setdefault(resource, now)
            peaks = {key: peak for key, peak in self._peaks.get(resource, {}).items() if key >= bucket - SIZING_BUCKETS}
            self._peaks[resource] = peaks | {bucket: max(value, peaks.get(bucket, 0.0))}

    def _replay_requests(self) -> None:
        """Count the hits that a cache with a lifetime of `TTL_S` would have had."""
        self._routes = {
            key: _Route(route.requests * DECAY, route.repeats * DECAY, route.saved_s * DECAY)
            for key, route in self._routes.items()
            if route.requests > 0.5
        }
        records = list(self._path.recent)[-RECORDS_MAX:]
        if self._last_record in records:
            del records[: records.index(self._last_record) + 1]
        if not records:
            return
        self._last_record = records[-1]
        self._fetched_at = {url: at for url, at in self._fetched_at.items() if records[0].started - at < TTL_S}
        for record in filter(_cache_candidate, records):
            if record.service not in self._path.clusters or (prefix := _PREFIX.match(record.head.target)) is None:
                continue
            key, url = (record.service, prefix[0].decode()), hash((record.head.authority, record.head.target))
            if key not in self._routes and len(self._routes) >= ROUTES_MAX:
                continue
            route = self._routes.setdefault(key, _Route())
            route.requests += 1
            if record.started - self._fetched_at.get(url, float("-inf")) < TTL_S:
                route.repeats += 1
                route.saved_s += record.elapsed_s
            else:
                self._fetched_at[url] = record.started

    def forget_routes(self) -> None:
        self._routes.clear()

    def sizing(self, now: float) -> dict[str, Sizing]:
        config = self._config
        return {
            resource: Sizing(request, max(self._peaks[resource].values()), config.sizing_window)
            for resource, request in (("cpu", config.cpu_request), ("memory", config.memory_request))
            if request and now - self._measured_since.get(resource, now) >= config.sizing_window
        }

    def advice(self, own_service: str) -> Iterator[Advice]:
        names = {INGRESS: own_service or INGRESS}
        worthwhile = [(key, route) for key, route in self._routes.items() if route.repeats >= max(50, route.requests / 2)]
        for (service, prefix), route in sorted(worthwhile, key=lambda pair: -pair[1].saved_s)[:ADVICE_MAX]:
            evidence = (
                f"{route.repeats / route.requests:.0%} of sampled anonymous GETs repeated a URL within {TTL_S} s and took "
                f"{1000 * route.saved_s / route.repeats:.1f} ms each. Apply only if responses may be shared and {TTL_S} s old"
            )
            rule = {"match": {"prefix": prefix}, "cache": {"enabled": True, "ttl_default": f"{TTL_S}s"}}
            yield Advice("cache", names.get(service, service), f"Cache {prefix}", evidence, _fragment(service, {"routes": [rule]}))
        for service, queue in self._queues.items():
            if (full := sum(map(bool, queue))) >= 0.75 * QUEUE_SAMPLES:
                limit = self._path.clusters[service].service.limits.connections_max
                evidence = f"all {limit} connections were busy in {full} of {len(queue)} samples, with up to {max(queue)} requests waiting"
                fragment = _fragment(service, {"limits": {"connections_max": limit + min(max(queue), limit)}})
                yield Advice("bottleneck", names.get(service, service), "Allow more connections", evidence, fragment)
