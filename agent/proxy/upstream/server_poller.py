"""Polls the `/metrics` of model servers over one kept connection each, with the service's TLS and mTLS."""

import asyncio
from typing import Final

from agent.core.backoff import exponential_delay_s
from agent.core.http.body import ChunkedDecoder
from agent.core.http.errors import BadMessage
from agent.core.http.head import CHUNKED, LENGTH, NO_BODY, parse_response_head
from agent.proxy.datapath import DataPath
from agent.proxy.inference.core.server_load import ServerLoad, parse_server_load
from agent.proxy.inference.core.service import model_service
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.upstream.pool import Pool

BYTES_MAX: Final = 2 * 1024 * 1024
TIMEOUT_S: Final = 5.0
BACKOFF_MAX_S: Final = 120.0
POLLS_PER_TICK: Final = 8
IDLE_S: Final = 30.0
"""Polling stops this long after a service's last request, so that idle callers cost the servers nothing."""


class _Poller:
    def __init__(self) -> None:
        self.due = 0.0
        self.failures = 0
        self.task: asyncio.Task[None] | None = None
        self._stream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def close(self) -> None:
        if self._stream is not None:
            self._stream[1].transport.abort()
            self._stream = None

    async def read(self, path: DataPath, cluster: Cluster, endpoint: Endpoint, target: str) -> ServerLoad | None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return parse_server_load(await self._get(path, cluster, endpoint, target))
        except OSError, ValueError, BadMessage, asyncio.IncompleteReadError, asyncio.LimitOverrunError:
            return None

    async def _get(self, path: DataPath, cluster: Cluster, endpoint: Endpoint, target: str) -> bytes:
        pool = endpoint.pool or path.make_pool(cluster, endpoint)
        assert isinstance(pool, Pool)
        if self._stream is None or self._stream[0].at_eof():
            self.close()
            self._stream = await pool.dialer.open_stream(endpoint.host, endpoint.port)
        reader, writer = self._stream
        rules = cluster.service.request_headers
        host = pool.dialer.host or (endpoint.address if endpoint.port else "localhost")
        headers = {"Host": host, "User-Agent": "pilotfish-health", **(rules.set if rules is not None else {})}
        lines = [f"GET {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
        writer.write("\r\n".join(lines).encode("latin-1"))
        head = parse_response_head(await reader.readuntil(b"\r\n\r\n"), b"GET")
        if head.status != 200 or head.body == NO_BODY or head.content_length > BYTES_MAX:
            raise ValueError("no metrics")
        body = await (reader.readexactly(head.content_length) if head.body == LENGTH else _read_unsized(reader, head.body == CHUNKED))
        if not head.keep_alive:
            self.close()
        return body


async def _read_unsized(reader: asyncio.StreamReader, chunked: bool) -> bytes:
    decoder, body = ChunkedDecoder(), bytearray()
    while not decoder.done and (data := await reader.read(65_536)):
        body += b"".join(decoder.feed(data)) if chunked else data
        if len(body) > BYTES_MAX:
            raise ValueError("too large")
    return bytes(body)


class ServerPolling:
    def __init__(self, path: DataPath) -> None:
        self._path = path
        self._pollers: dict[Endpoint, _Poller] = {}

    def tick(self, clusters: list[PredictiveCluster], now: float) -> None:
        wanted: dict[Endpoint, PredictiveCluster] = {}
        for cluster in clusters:
            config = cluster.service.model_api
            in_use = cluster.name == "application" or cluster.in_flight or now - model_service(cluster).used_at < IDLE_S
            if config is not None and config.metrics_path and in_use:
                wanted.update(dict.fromkeys(cluster.endpoints, cluster))
        self._stop([endpoint for endpoint in self._pollers if endpoint not in wanted])
        self._pollers.update({endpoint: _Poller() for endpoint in wanted if endpoint not in self._pollers})
        due = [(endpoint, poller) for endpoint, poller in self._pollers.items() if poller.task is None and now >= poller.due]
        for endpoint, poller in sorted(due, key=lambda pair: pair[1].due)[:POLLS_PER_TICK]:
            poller.task = self._path.loop.create_task(self._poll(wanted[endpoint], endpoint, poller))

    async def _poll(self, cluster: PredictiveCluster, endpoint: Endpoint, poller: _Poller) -> None:
        config = cluster.service.model_api
        assert config is not None
        load = await poller.read(self._path, cluster, endpoint, config.metrics_path)
        now = self._path.clock()
        if load is None:
            poller.close()
            poller.failures = min(poller.failures + 1, 16)
        else:
            poller.failures = 0
            model_service(cluster).placer.set_load(cluster, endpoint, load, now)
        poller.due = now + max(exponential_delay_s(config.metrics_interval, BACKOFF_MAX_S, poller.failures), config.metrics_interval)
        poller.task = None

    def stop(self) -> None:
        self._stop(list(self._pollers))

    def _stop(self, endpoints: list[Endpoint]) -> None:
        for endpoint in endpoints:
            poller = self._pollers.pop(endpoint)
            if poller.task is not None:
                poller.task.cancel()
            poller.close()
