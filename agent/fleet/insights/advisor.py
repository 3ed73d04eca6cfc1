"""Advice from one agent's traffic: routes worth caching, exhausted connection pools, and peak resource use."""

import asyncio
import re
from collections import deque
from collections.abc import Iterator
from typing import Final
from zlib import crc32

import yaml
from cachetools import FIFOCache

from agent.cache.http.config import CachePolicy
from agent.cache.http.credentials import CREDENTIALS
from agent.cache.http.storability import decide_storage
from agent.core.http.head import ResponseHead
from agent.fleet.coordinator.anomaly.cache_evidence import CALLER, HITS_MIN, TTL_S, Evidence, Sample, judge
from agent.fleet.coordinator.anomaly.observations import INGRESS, Advice, Sizing
from agent.fleet.coordinator.failure.config import InsightsConfig
from agent.fleet.insights.sampler import pool_usage
from agent.proxy.datapath import DataPath
from agent.proxy.exchange import Exchange
from agent.proxy.load import waiting

ADVICE_MAX: Final = 10
QUEUE_SAMPLES: Final = 12
SIZING_BUCKETS: Final = 24
ROUTES_PER_INTERVAL: Final = 4
EVIDENCE_TTL_S: Final = 900.0
"""How long a route's samples count, and how long a route with personal responses gets no advice."""
RESPONSES_PER_INTERVAL: Final = 1_024
BYTES_PER_INTERVAL: Final = 32 * 1024 * 1024
ROUTES_MAX: Final = 32
SAMPLES_PER_ROUTE: Final = 256
HEADERS_MAX: Final = 16
_POLICY: Final = CachePolicy(enabled=True, ttl_default=TTL_S)
_PREFIX: Final = re.compile(rb"(?:/api)?(?:/v\d{1,2})?/[A-Za-z][A-Za-z_.-]{0,31}(?=[/?]|$)")
"""Only leading segments that look like names leave the agent, never IDs or queries."""
_PROBES: Final = re.compile(rb"/(health|ready|live|ping|metrics|status)")
_DIGIT: Final = re.compile(rb"\d")
_IGNORED: Final = re.compile(
    rb"host|connection|proxy-connection|keep-alive|te|via|user-agent|referer|priority|dnt|pragma|cache-control|content-(length|type)|date"
    rb"|upgrade-insecure-requests|x-forwarded-(proto|host|port)|x-request-(start|timeout-ms)|baggage|b3|(if|sec|x-b3|x-envoy|x-datadog)-.*"
    rb"|.*(trace|span-?id|request-?id|correlation).*"
)
"""Headers that describe the transport, the client software or one request, not the caller."""


class _Recording:
    def __init__(self, sampler: ResponseSampler, exchange: Exchange, response: ResponseHead, samples: deque[Sample]) -> None:
        self._sampler, self._samples = sampler, samples
        self._digest = response.status
        head, peer = exchange.head, exchange.connection.peer
        headers = {field.name: hash(head.get(field.name)) for field in head.fields[:128] if not _IGNORED.fullmatch(field.name)}
        headers[CALLER] = hash((exchange.connection.client, peer.identity if peer is not None else ""))
        storage = decide_storage(head, response, _POLICY, exchange.path.wall())
        fresh = storage.lifetime is not None and storage.lifetime.seconds > 0 and not (storage.directives and storage.directives.no_cache)
        shape = hash((b"?" in head.target, *(_DIGIT.search(segment) is None for segment in head.path.split(b"/"))))
        if len(headers) > HEADERS_MAX:  # too many to reason about, so treat the response as personal
            headers = {CALLER: hash(tuple(headers.items()))}
            self._digest = headers[CALLER] & 0xFFFFFFFF
        url, elapsed_s = hash((head.authority, head.target)), exchange.path.now - exchange.started
        vary = tuple(name for name in storage.vary if name != CREDENTIALS)
        self._sample = Sample(exchange.started, url, shape, headers, 0, storage.store and fresh, vary, elapsed_s)

    def add(self, piece: bytes) -> bool:
        self._sampler.bytes_left -= len(piece)
        self._digest = crc32(piece, self._digest)
        return self._sampler.bytes_left > 0

    def end(self) -> None:
        self._samples.append(self._sample._replace(response=self._digest))


class ResponseSampler:
    """Samples uncached GET responses for cache advice. It keeps only hashes of URLs, header values and bodies.

    Takes the first responses of each interval, so that its cost does not grow with traffic.
    """

    def __init__(self) -> None:
        self.routes: FIFOCache[tuple[str, str], deque[Sample]] = FIFOCache(ROUTES_MAX)
        """By service and path prefix."""
        self.responses_left = RESPONSES_PER_INTERVAL
        self.bytes_left = BYTES_PER_INTERVAL

    def begin_interval(self) -> None:
        self.responses_left, self.bytes_left = RESPONSES_PER_INTERVAL, BYTES_PER_INTERVAL

    def __call__(self, exchange: Exchange, response: ResponseHead) -> _Recording | None:
        assert exchange.policy is not None
        self.responses_left -= 1
        if self.responses_left <= 0 or self.bytes_left <= 0:
            exchange.policy.cluster.sample_response = None
        head, service = exchange.head, exchange.policy.cluster.name
        if response.status in (206, 304, 408, 429) or response.status >= 500:
            return None
        if (prefix := _PREFIX.match(head.target)) is None or _PROBES.search(head.path):
            return None
        if b"event-stream" in (response.get(b"content-type") or b""):
            return None
        key = (service, prefix[0].decode())
        samples = self.routes.get(key, deque(maxlen=SAMPLES_PER_ROUTE))
        self.routes[key] = samples  # makes it the last to be evicted
        return _Recording(self, exchange, response, samples)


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
