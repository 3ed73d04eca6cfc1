"""Passes a model's response to the client, and to the turn's recorder."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

from aiohttp import ClientError, ClientResponse
from msgspec import DecodeError
from msgspec.json import decode, encode

from agent.chat.completions.endpoints import openai_error
from agent.chat.completions.turn import Turn
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of a whole body, or of one event."""
_PASSED_HEADERS: Final = (b"retry-after", b"x-should-retry", b"x-ratelimit-", b"ratelimit")
"""By prefix. Others may describe the operator's account."""
_EXPOSED: Final = b"Access-Control-Expose-Headers: Pilotfish-Chat, Pilotfish-Stored, X-Request-Id\r\n"
_STREAM_FIELDS: Final = b"Content-Type: text/event-stream\r\nCache-Control: no-store\r\nX-Accel-Buffering: no\r\nConnection: close\r\n"


class EventStream:
    """A response that ends with its connection. It is chunked where possible, so that the client notices a break."""

    def __init__(self, call: Call, fields: bytes, stall_s: float) -> None:
        head = call.plan.sender.head
        self._is_chunked = head.minor == 1
        if self._is_chunked:
            fields += b"Transfer-Encoding: chunked\r\n"
        if origin := head.get(b"origin"):  # the listener has checked it
            fields += b"Access-Control-Allow-Origin: %b\r\nVary: Origin\r\n" % origin
        self._head = b"%b%b\r\n%b%b\r\n" % (wire.status_line(200), wire.date(), _STREAM_FIELDS, fields)
        self._cancel: Callable[[], None] | None = call.on_gone
        self._stall_s = stall_s
        self._transport: Any = None
        self._writable = asyncio.Event()

    def begin(self, transport: Any) -> None:
        self._transport = transport
        self._writable.set()
        transport.write(self._head)

    def on_data(self, data: bytes) -> None:
        """No further request is served."""

    def on_writable(self, writable: bool) -> None:
        if writable:
            self._writable.set()
        else:
            self._writable.clear()

    def on_gone(self) -> None:
        if self._cancel is not None:
            self._cancel()

    def end(self) -> None:
        self.on_gone()

    async def send(self, data: bytes, *, is_last: bool = False) -> None:
        """Raises TimeoutError if the client has stopped reading."""
        if not self._writable.is_set():
            await asyncio.wait_for(self._writable.wait(), self._stall_s)
        if self._transport.is_closing():
            return
        if data:
            self._transport.write(b"%x\r\n%b\r\n" % (len(data), data) if self._is_chunked else data)
        if is_last:
            self._transport.write(b"0\r\n\r\n" if self._is_chunked else b"")
            self._transport.close()

    def abort_if_unfinished(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.abort()


def _fields(response: ClientResponse, turn: Turn) -> bytes:
    headers = [(name, value) for name, value in response.raw_headers if name.lower().startswith(_PASSED_HEADERS)]
    headers.append((b"X-Request-Id", response.request_info.headers["X-Request-Id"].encode()))
    headers.append((b"Pilotfish-Stored", turn.outcome().encode()))
    if turn.conversation:
        headers.append((b"Pilotfish-Chat", quote(turn.conversation, safe="/@:").encode()))
    return b"".join(b"%b: %b\r\n" % header for header in headers) + _EXPOSED


def _failure_of(status: int, body: bytes) -> ApiError:
    """Takes the detail only from the proxy, because it is logged, and a model's may quote the prompt."""
    code, detail = None, f"the model responded with status {status}"
    with suppress(DecodeError, KeyError, TypeError):
        document = decode(body, type=dict[str, Any])
        code = document["error"]["code"]
        if "agent" in document:
            detail = document["detail"]
    return ApiError(status, code if isinstance(code, str) else "model_failed", detail)


def _with_openai_error(problem: bytes) -> bytes:
    """Add the member that chat clients display to one of the proxy's problem documents. Any other body stays as it is."""
    try:
        document = decode(problem, type=dict[str, Any])
        status, detail, reason = document["status"], document["detail"], document["reason"]
    except (DecodeError, KeyError):
        return problem
    kind = "rate_limit_error" if status == 429 else "server_error"
    error = {"message": f"the call to the model failed: {detail}", "type": kind, "param": None, "code": reason}
    return encode({"error": error, **document})


async def read_body(response: ClientResponse) -> bytes:
    """Raises ClientError."""
    buffer = bytearray()
    async for data in response.content.iter_any():
        buffer += data
        if len(buffer) > RESPONSE_BYTES_MAX:
            raise ClientError("the response is too large")
    return bytes(buffer)


async def relay_body(call: Call, response: ClientResponse, body: bytes, turn: Turn) -> None:
    if response.status == 200:
        turn.recorder.output.read_body(body)
    elif "X-Pilotfish-Reason" in response.headers:
        body = _with_openai_error(body)
    await turn.wait_reply_stored()
    kind = response.headers.get("Content-Type", "application/json").encode(errors="replace")
    if response.status >= 500 and call.connection.conceal is not None:
        kind = wire.JSON
        body = encode({"error": openai_error(call.shown(_failure_of(response.status, body)))["error"]})
    call.reply(response.status, kind, body, _fields(response, turn))


async def read_start(response: ClientResponse, turn: Turn) -> bytes:
    """A stream's first bytes, if they could be a refusal of the block. Raises ClientError."""
    return await response.content.readany() if turn.quotes else b""


async def relay_events(call: Call, response: ClientResponse, start: bytes, turn: Turn, stall_s: float) -> None:
    """The last event waits until the reply is stored, so that the client's next request finds it."""
    announced = turn.outcome()
    stream = EventStream(call, _fields(response, turn), stall_s)
    call.become(stream)
    try:
        ending = await _relay_until_end(response, start, stream, turn)
        await turn.wait_reply_stored()
        if turn.outcome() != announced:
            ending = b": Pilotfish-Stored: %b\n\n%b" % (turn.outcome().encode(), ending)
        await stream.send(ending, is_last=True)
    finally:
        stream.abort_if_unfinished()


async def _relay_until_end(response: ClientResponse, data: bytes, stream: EventStream, turn: Turn) -> bytes:
    """Returns the stream's last bytes, which have not been sent. `data` has been read already."""
    recorder = turn.recorder
    output = recorder.output
    recorder.stopped.add_done_callback(lambda _: response.close())
    ending = bytearray()
    try:
        while data or (data := await response.content.readany()):
            events, last_events = output.read_events(data)
            ending += last_events
            if len(output.unfinished_event) + len(ending) > RESPONSE_BYTES_MAX:
                raise ClientError("an event is too large")
            await stream.send(events)
            recorder.on_output()
            data = b""
    except ClientError:
        if recorder.stopped.done():
            return output.stop_events()
        if not output.is_done:
            raise
    return bytes(ending + output.unfinished_event)
