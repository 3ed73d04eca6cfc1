"""Samples uncached GET responses for cache advice. It keeps only hashes of URLs, header values and bodies."""

import re
from collections import deque
from typing import Final
from zlib import crc32

from cachetools import FIFOCache

from agent.cache.http.config import CachePolicy
from agent.cache.http.credentials import CREDENTIALS
from agent.cache.http.storability import decide_storage
from agent.core.http.head import ResponseHead
from agent.fleet.coordinator.anomaly.cache_evidence import CALLER, TTL_S, Sample
from agent.proxy.exchange import Exchange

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
    """Takes the first responses of each interval, so that its cost does not grow with traffic."""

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
