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
from agent.roleplay.chat.completions.formats.codecs import MESSAGES
from agent.roleplay.chat.completions.formats.reply_encoder import ReplyEncoder
from agent.roleplay.chat.completions.formats.reply_ids import ReplyId
from agent.roleplay.chat.completions.recorder import Recorder
from agent.roleplay.chat.completions.turn import Turn
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.local_request import BUFFER_BYTES_MAX, LocalRequest, ResponseError

ERROR_BYTES_MAX: Final = 1024
_PASSED_HEADERS: Final = (b"retry-after", b"x-should-retry", b"x-ratelimit-", b"ratelimit")
"""By prefix. Others may describe the operator's account."""
_EXPOSED: Final = (
    b"Access-Control-Expose-Headers: Pilotfish-Character, Pilotfish-Chat, Pilotfish-Pins-Left-Out, Pilotfish-Shed, "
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
    if not turn.has_character:
        headers.append((b"Pilotfish-Character", b"false"))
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


def _encoder_for(turn: Turn, request_id: str) -> ReplyEncoder | None:
    """None for Chat Completions. Clients tell replies apart by their IDs, so one that is not stored gets the request's."""
    request, reply = turn.request, turn.start.reply
    if request.codec is None:
        return None
    chat = turn.start.conversation.removeprefix(f"{turn.caller.user}/")
    token = request_id if reply is None else ReplyId(chat, reply.id, reply.alternative).token()
    return request.codec.encoder(token, request.model, request.translation.echoed, request.is_streamed)


def _message_in(body: bytes) -> str:
    """The text of an error in OpenAI's format, or else the start of the body."""
    with suppress(DecodeError, KeyError, TypeError):
        return str(decode(body)["error"]["message"])
    return body[:ERROR_BYTES_MAX].decode(errors="replace")


def _error_body(call: Call, head: ResponseHead, body: bytes, turn: Turn) -> bytes | None:
    """Return the JSON to send instead of the model's error, if the client may not get that or cannot read it."""
    error = _failure_of(head.status, body)
    if head.status >= 500 and call.connection.conceal is not None:
        error = call.shown(error)
    elif turn.request.codec is MESSAGES:
        error = ApiError(head.status, error.code, _message_in(body) or error.detail)
    else:
        return None
    document: Any = call.plan.route.error_body(error)
    return encode({name: value for name, value in document.items() if name != "detail"})


async def relay_body(call: Call, head: ResponseHead, body: bytes, turn: Turn, request_id: str) -> None:
    """Raises ApiError (502) if there is no reply to translate."""
    output, encoder = turn.recorder.output, _encoder_for(turn, request_id)
    kind = head.get(b"content-type") or wire.JSON
    is_stream = encoder is not None and _starts_with_event(body)  # which the client has not asked for
    if head.status != 200:
        body = _with_openai_error(body) if is_from_proxy(head) else body
        if (replacement := _error_body(call, head, body, turn)) is not None:
            kind, body = wire.JSON, replacement
    elif is_stream:
        output.read_events(body + b"\n\n")
        output.on_stream_end(is_broken=False)
    else:
        output.read_body(body)
    await turn.wait_reply_stored()
    if encoder is not None and head.status == 200:
        translated = encoder.whole(body, has_events=is_stream)
        if translated is None:
            raise ApiError(502, "model_failed", "the model's response holds no reply")
        kind, body = b"text/event-stream" if encoder.is_streamed else wire.JSON, translated
    call.reply(head.status, kind, body, _fields(head, turn, request_id))


def _starts_with_event(body: bytes) -> bool:
    return body.removeprefix(BOM_UTF8).startswith((b"data:", b":"))


async def has_events(response: LocalRequest) -> bool:
    """Clients also read a stream that its server has labelled as plain text or JSON. Raises ResponseError."""
    kind = response.head.get(b"content-type") or b""
    if kind.lower().startswith(b"text/event-stream"):
        return True
    return _starts_with_event(await response.peek())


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
        encoder = _encoder_for(turn, request_id)
        if encoder is None:
            ending = await _relay_until_end(response, stream.send, turn.recorder)
        else:
            stream.send(encoder.start())
            ending = encoder.finish(await _relay_until_end(response, lambda data: stream.send(encoder.feed(data)), turn.recorder))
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


async def _relay_until_end(response: LocalRequest, send: Callable[[bytes], None], recorder: Recorder) -> bytes:
    """Returns the stream's last bytes, which have not been sent."""
    output = recorder.output
    ending = bytearray()

    def on_body(data: bytes) -> None:
        if not output.defer(data):
            data, last_events = output.read_events(data)
            ending.extend(last_events)
            if len(output.unfinished_event) + len(ending) > BUFFER_BYTES_MAX:
                raise ResponseError("an event is too large")
        send(data)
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
