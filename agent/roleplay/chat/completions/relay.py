"""Passes a model's response to the client, and to the turn's recorder."""

import asyncio
from codecs import BOM_UTF8
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

from msgspec import DecodeError
from msgspec.json import decode, encode

from agent.core.http.body import LAST_CHUNK, encode_chunk
from agent.core.http.head import ResponseHead
from agent.roleplay.chat.completions.endpoints import openai_error
from agent.roleplay.chat.completions.recorder import Recorder
from agent.roleplay.chat.completions.turn import Turn
from agent.roleplay.chat.local_request import BUFFER_BYTES_MAX, LocalRequest, ResponseError
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

_PASSED_HEADERS: Final = (b"retry-after", b"x-should-retry", b"x-ratelimit-", b"ratelimit")
"""By prefix. Others may describe the operator's account."""
_EXPOSED: Final = (
    b"Access-Control-Expose-Headers: Pilotfish-Chat, Pilotfish-Pins-Left-Out, Pilotfish-Shed, "
    b"Pilotfish-Skipped, Pilotfish-Stored, X-Request-Id\r\n"
)
_STREAM_FIELDS: Final = b"Content-Type: text/event-stream\r\nCache-Control: no-store\r\nX-Accel-Buffering: no\r\nConnection: close\r\n"


class EventStream:
    """A response that ends with its connection. It is chunked where possible, so that the client notices a break.

    While the client does not read, the model's `response` is paused, and after `stall_s` it is closed.
    """

    def __init__(self, call: Call, response: LocalRequest, fields: bytes, stall_s: float) -> None:
        head = call.plan.sender.head
        self._is_chunked = head.minor == 1
        if self._is_chunked:
            fields += b"Transfer-Encoding: chunked\r\n"
        if origin := head.get(b"origin"):  # the listener has checked it
            fields += b"Access-Control-Allow-Origin: %b\r\nVary: Origin\r\n" % origin
        self._head = b"%b%b\r\n%b%b\r\n" % (wire.status_line(200), wire.date(), _STREAM_FIELDS, fields)
        self._cancel: Callable[[], None] | None = call.on_gone
        self._stall_s = stall_s
        self._response = response
        self._stall: asyncio.TimerHandle | None = None
        self._transport: Any = None
        self._writable = asyncio.Event()

    def begin(self, transport: Any) -> None:
        self._transport = transport
        self.on_writable(writable=True)
        transport.write(self._head)

    def on_data(self, data: bytes) -> None:
        """No further request is served."""

    def on_writable(self, writable: bool) -> None:
        self._cancel_stall()
        if writable:
            self._writable.set()
        else:
            self._writable.clear()
            self._stall = asyncio.get_running_loop().call_later(self._stall_s, self._response.close)
        self._response.set_paused(paused=not writable)

    def _cancel_stall(self) -> None:
        if self._stall is not None:
            self._stall.cancel()

    def on_gone(self) -> None:
        if self._cancel is not None:
            self._cancel()

    def end(self) -> None:
        self.on_gone()

    async def wait_writable(self) -> None:
        """Raises TimeoutError if the client has stopped reading."""
        if not self._writable.is_set():
            await asyncio.wait_for(self._writable.wait(), self._stall_s)

    def send(self, data: bytes) -> None:
        if data and not self._transport.is_closing():
            self._transport.write(encode_chunk(data) if self._is_chunked else data)

    def finish(self, data: bytes) -> None:
        if self._is_chunked:
            data = encode_chunk(data) + LAST_CHUNK if data else LAST_CHUNK
        if not self._transport.is_closing():
            self._transport.write(data)
            self._transport.close()

    def abort_if_unfinished(self) -> None:
        self._cancel_stall()
        if self._transport is not None and not self._transport.is_closing():
            self._transport.abort()


def is_from_proxy(head: ResponseHead) -> bool:
    return head.get(b"x-pilotfish-reason") is not None


def _fields(head: ResponseHead, turn: Turn, request_id: str) -> bytes:
    headers = [(field.name, field.value) for field in head.fields if field.name.startswith(_PASSED_HEADERS)]
    headers.append((b"X-Request-Id", request_id.encode()))
    headers.append((b"Pilotfish-Stored", turn.outcome().encode()))
    if turn.start.shed:
        headers.append((b"Pilotfish-Shed", turn.start.shed.encode()))
    if turn.start.skipped:
        headers.append((b"Pilotfish-Skipped", b"%d" % turn.start.skipped))
    if turn.prompt.pins_left_out:
        headers.append((b"Pilotfish-Pins-Left-Out", b"%d" % turn.prompt.pins_left_out))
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
    except DecodeError, KeyError:
        return problem
    kind = "rate_limit_error" if status == 429 else "server_error"
    error = {"message": f"the call to the model failed: {detail}", "type": kind, "param": None, "code": reason}
    return encode({"error": error, **document})


async def relay_body(call: Call, head: ResponseHead, body: bytes, turn: Turn, request_id: str) -> None:
    if head.status == 200:
        turn.recorder.output.read_body(body)
    elif is_from_proxy(head):
        body = _with_openai_error(body)
    await turn.wait_reply_stored()
    kind = head.get(b"content-type") or wire.JSON
    if head.status >= 500 and call.connection.conceal is not None:
        kind = wire.JSON
        body = encode({"error": openai_error(call.shown(_failure_of(head.status, body)))["error"]})
    call.reply(head.status, kind, body, _fields(head, turn, request_id))


async def has_events(response: LocalRequest) -> bool:
    """Clients also read a stream that its server has labelled as plain text or JSON. Raises ResponseError."""
    kind = response.head.get(b"content-type") or b""
    if kind.lower().startswith(b"text/event-stream"):
        return True
    start = await response.peek()
    return start.removeprefix(BOM_UTF8).startswith((b"data:", b":"))


async def read_start(response: LocalRequest, turn: Turn) -> bytes:
    """A stream's first bytes, if they could be a refusal of a prompt that can be made smaller. Raises ResponseError."""
    can_shrink = turn.prompt.quotes or turn.prompt.turns or turn.request.has_earlier_turn
    return await response.peek() if can_shrink else b""


async def relay_events(call: Call, response: LocalRequest, turn: Turn, request_id: str, stall_s: float) -> None:
    """Relay a stream. Its end or break waits until the reply is stored, for the next request."""
    announced = turn.outcome()
    stream = EventStream(call, response, _fields(response.head, turn, request_id), stall_s)
    call.become(stream)
    try:
        await stream.wait_writable()
        ending = await _relay_until_end(response, stream, turn.recorder)
        await turn.wait_reply_stored()
        if turn.outcome() != announced:
            ending = b": Pilotfish-Stored: %b\n\n%b" % (turn.outcome().encode(), ending)
        await stream.wait_writable()
        stream.finish(ending)
    except ResponseError:
        turn.recorder.output.on_stream_end(is_broken=True)
        await turn.wait_reply_stored()
        raise
    finally:
        stream.abort_if_unfinished()


async def _relay_until_end(response: LocalRequest, stream: EventStream, recorder: Recorder) -> bytes:
    """Returns the stream's last bytes, which have not been sent."""
    output = recorder.output
    ending = bytearray()

    def on_body(data: bytes) -> None:
        if not output.defer(data):
            data, last_events = output.read_events(data)
            ending.extend(last_events)
            if len(output.unfinished_event) + len(ending) > BUFFER_BYTES_MAX:
                raise ResponseError("an event is too large")
        stream.send(data)
        recorder.on_output()

    recorder.stopped.add_done_callback(lambda _: response.close())
    try:
        await response.stream_to(on_body)
    except ResponseError:
        if recorder.stopped.done():
            return output.stop_events()
        if not output.is_done:
            raise
    ending += output.read_last_event()
    output.on_stream_end(is_broken=False)
    return bytes(ending)
