"""The agent's services for a plugin."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from agent.hooks import Headers, ServiceResponse
from agent.hooks.metrics import DEFAULT_BUCKETS, Counter, Gauge, Histogram
from agent.proxy.plugins.record import LoadedPlugin

if TYPE_CHECKING:
    from agent.proxy.plugins.host import PluginHost


class PendingCall(Protocol):
    """A plugin's request to a service."""

    reply: asyncio.Future[ServiceResponse]

    def cancel(self) -> None: ...


class PluginContext:
    """`agent.hooks.Context` for one plugin."""

    def __init__(self, host: PluginHost, entry: LoadedPlugin) -> None:
        self._host = host
        self._entry = entry
        self.agent_id = host.agent_id

    def background(self, work: Callable[..., Awaitable[None]], *args: Any) -> bool:
        return self._host.enqueue(self._entry, work, args)

    def send(self, service: str, method: str, target: str, headers: Headers, body: bytes, *, is_copy: bool = False) -> bool:
        sender = self._host.copy_sender if is_copy else self._host.sender
        if sender is not None and sender(service, method, target, headers, body):
            return True
        self._entry.count("send_refused", 1)
        return False

    async def call(
        self, service: str, method: str, target: str, headers: Headers | None = None, body: bytes = b"", bytes_max: int = 2**20
    ) -> ServiceResponse:
        if self._host.caller is None:
            raise OSError("calls are not available")
        if not isinstance(body, bytes):
            raise TypeError(f"body: found {type(body).__name__}, expected bytes")
        pending = self._host.caller(service, method, target, headers or {}, body, bytes_max)
        try:
            return await pending.reply
        finally:
            pending.cancel()
            del pending  # its error's traceback holds this frame, and the hook's with its body

    def counter(self, name: str, description: str, labels: Sequence[str] = ()) -> Counter:
        return self._host.metrics.define(self._entry.name, Counter(name, description, labels))

    def gauge(self, name: str, description: str, labels: Sequence[str] = ()) -> Gauge:
        return self._host.metrics.define(self._entry.name, Gauge(name, description, labels))

    def histogram(self, name: str, description: str, labels: Sequence[str] = (), buckets: Sequence[float] = DEFAULT_BUCKETS) -> Histogram:
        return self._host.metrics.define(self._entry.name, Histogram(name, description, labels, buckets))

    async def download(
        self, url: str, bytes_max: int, *, headers: Mapping[str, str] | None = None, authorities: str = "", proxy: str = ""
    ) -> bytes:
        if self._host.downloader is None:
            raise OSError("downloads are not available")
        return await self._host.downloader(url, bytes_max, headers or {}, authorities, proxy)

    def forget_results(self) -> None:
        self._entry.forget_results()

    def count(self, event: str, amount: int = 1) -> None:
        self._entry.count(event, amount)

    def log(self, event: str, **details: Any) -> None:
        self._host.info(event, **{**details, "plugin": self._entry.name})

    def warn(self, event: str, **details: Any) -> None:
        self._host.warn(event, **{**details, "plugin": self._entry.name})
