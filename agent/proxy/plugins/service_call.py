"""A plugin's request to a service, through the agent's pools, retries and mTLS."""

from typing import Any

from agent.core.http.fields import Field
from agent.core.http.head import ResponseHead
from agent.hooks import Headers, ServiceResponse
from agent.proxy.datapath import DataPath
from agent.proxy.destination import take_limits
from agent.proxy.mirror import forward_to, own_destination, plugin_head
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.forward import Forward


class ServiceCall(ResponseSink):
    """Gathers a response. The future `reply` gets a `ServiceResponse` or an OSError."""

    def __init__(self, path: DataPath, service: str, bytes_max: int) -> None:
        self.reply: Any = path.loop.create_future()
        self.forward: Forward | None = None
        self._service = service
        self._bytes_left = bytes_max
        self._status = 0
        self._fields: list[Field] = []
        self._pieces: list[bytes] = []

    def cancel(self) -> None:
        forward = self.forward
        if forward is not None:
            self.forward = None
            forward.cancel()

    def _fail(self, reason: str) -> None:
        self.forward = None
        if not self.reply.done():
            self.reply.set_exception(OSError(f"the call to {self._service} failed: {reason}"))

    def on_response(self, head: ResponseHead) -> None:
        self._status = head.status
        self._fields = head.fields

    def on_body(self, piece: bytes) -> None:
        self._bytes_left -= len(piece)
        if self._bytes_left >= 0:
            self._pieces.append(piece)
        else:
            self.cancel()
            self._fail("the response exceeds bytes_max")

    def on_end(self, trailers: list[Field]) -> None:
        self.forward = None
        if not self.reply.done():
            self.reply.set_result(ServiceResponse(self._fields, self._status, cached=False, body=b"".join(self._pieces)))

    def on_abort(self, failure: Failure) -> None:
        self._fail(failure.detail)

    def on_failed(self, failure: Failure) -> None:
        self._fail(failure.detail)


def start_call(path: DataPath, service: str, method: str, target: str, headers: Headers, body: bytes, bytes_max: int) -> ServiceCall:
    """Raises ValueError for an invalid request or an unknown service, and OSError if a rate limit refuses it."""
    head = plugin_head(service, method, target, headers, body)
    if head is None:
        raise ValueError(f"the request to {service} has an invalid method, target or header")
    destination = own_destination(path, service, head)
    if destination is None:
        raise ValueError(f"{service!r} is not a configured service")
    refusal = take_limits(destination.policy.target.limits, head, b"", path.clock(), None)
    if refusal is not None:
        raise OSError(f"the call to {service} failed: {refusal.detail}")
    call = ServiceCall(path, service, bytes_max)
    forward = forward_to(destination, call, body)
    call.forward = forward
    forward.start()
    return call
