"""Advice from one agent's traffic: routes worth caching, exhausted connection pools, and peak resource use."""

import asyncio
from collections import deque
from collections.abc import Iterator
from typing import Final

import yaml

from agent.fleet.coordinator.anomaly.cache_evidence import HITS_MIN, TTL_S, Evidence, judge
from agent.fleet.coordinator.anomaly.observations import INGRESS, Advice, Sizing
from agent.fleet.coordinator.failure.config import InsightsConfig
from agent.fleet.insights.response_sampler import ResponseSampler
from agent.fleet.insights.sampler import pool_usage
from agent.proxy.datapath import DataPath
from agent.proxy.load import waiting

ADVICE_MAX: Final = 10
QUEUE_SAMPLES: Final = 12
SIZING_BUCKETS: Final = 24
ROUTES_PER_INTERVAL: Final = 4
EVIDENCE_TTL_S: Final = 900.0
"""How long a route's samples count, and how long a route with personal responses gets no advice."""


def _fragment(service: str, settings: dict[str, object]) -> str:
    return yaml.safe_dump({INGRESS: settings} if service == INGRESS else {"services": {service: settings}}, sort_keys=False)


class Advisor:
    def __init__(self, path: DataPath, config: InsightsConfig) -> None:
        self._path = path
        self._config = config
        self._responses = ResponseSampler()
        self._cacheable: dict[tuple[str, str], Evidence] = {}
        self._judged_at: dict[tuple[str, str], float] = {}
        self._personal_until: dict[tuple[str, str], float] = {}
        self._queues: dict[str, deque[int]] = {}
        self._peaks: dict[str, dict[int, float]] = {}
        self._measured_since: dict[str, float] = {}

    def observe(self, now: float, usage: dict[str, float]) -> None:
        self._queues = {name: self._queues.get(name, deque(maxlen=QUEUE_SAMPLES)) for name in self._path.clusters}
        for name, cluster in self._path.clusters.items():
            self._queues[name].append(sum(map(waiting, cluster.endpoints)) if pool_usage(cluster) >= 1 else 0)
        bucket = int(now * SIZING_BUCKETS / self._config.sizing_window)
        for resource, value in usage.items():
            self._measured_since.setdefault(resource, now)
            peaks = {key: peak for key, peak in self._peaks.get(resource, {}).items() if key >= bucket - SIZING_BUCKETS}
            self._peaks[resource] = peaks | {bucket: max(value, peaks.get(bucket, 0.0))}

    async def judge_routes(self) -> None:
        """Review the routes that have waited longest, in a thread."""
        now, routes = self._path.clock(), self._responses.routes
        self._responses.begin_interval()
        for cluster in self._path.clusters.values():
            cluster.sample_response = self._responses
        self._personal_until = {key: until for key, until in self._personal_until.items() if until > now}
        self._judged_at = {key: self._judged_at.get(key, 0.0) for key in routes if len(routes[key]) >= HITS_MIN}
        self._cacheable = {key: evidence for key, evidence in self._cacheable.items() if key in self._judged_at}
        due = sorted(self._judged_at.keys() - self._personal_until.keys(), key=self._judged_at.__getitem__)[:ROUTES_PER_INTERVAL]
        for key in due:
            self._judged_at[key] = now
            verdict = await asyncio.to_thread(judge, [sample for sample in routes.get(key, ()) if now - sample.at < EVIDENCE_TTL_S])
            self._cacheable.pop(key, None)
            if verdict.personal:
                self._personal_until[key] = now + EVIDENCE_TTL_S
            elif verdict.evidence is not None and key in routes:
                self._cacheable[key] = verdict.evidence

    def forget_routes(self) -> None:
        self._responses.routes.clear()
        self._cacheable.clear()

    def sizing(self, now: float) -> dict[str, Sizing]:
        config = self._config
        return {
            resource: Sizing(request, max(self._peaks[resource].values()), config.sizing_window)
            for resource, request in (("cpu", config.cpu_request), ("memory", config.memory_request))
            if request and now - self._measured_since.get(resource, now) >= config.sizing_window
        }

    def advice(self, own_service: str) -> Iterator[Advice]:
        names = {INGRESS: own_service or INGRESS}
        for (service, prefix), route in sorted(self._cacheable.items(), key=lambda pair: -pair[1].saved_s)[:ADVICE_MAX]:
            evidence = (
                f"{route.callers} different callers received identical responses. {route.hit_share:.0%} of sampled GETs would have been "
                f"hits, and took {1000 * route.saved_s / route.hits:.1f} ms each. Apply only if responses may be {TTL_S} s old"
            )
            cache: dict[str, object] = {"enabled": True, "ttl_default": f"{TTL_S}s"}
            if route.needs_public:
                cache["public"] = True
            if route.key_headers:
                cache["key_headers"] = [name.decode().title() for name in route.key_headers]
            rule = {"match": {"prefix": prefix}, "cache": cache}
            yield Advice("cache", names.get(service, service), f"Cache {prefix}", evidence, _fragment(service, {"routes": [rule]}))
        for service, queue in self._queues.items():
            if (full := sum(map(bool, queue))) >= 0.75 * QUEUE_SAMPLES:
                limit = self._path.clusters[service].service.limits.connections_max
                evidence = f"all {limit} connections were busy in {full} of {len(queue)} samples, with up to {max(queue)} requests waiting"
                fragment = _fragment(service, {"limits": {"connections_max": limit + min(max(queue), limit)}})
                yield Advice("bottleneck", names.get(service, service), "Allow more connections", evidence, fragment)
