"""Both ends of a completion: the chat client and the scripted model. They share a process, and so a clock."""

import asyncio
import re
from time import monotonic
from typing import Any

from agent.core.http.body import encode_chunk
from loadtest.turn.wire import DONE, HEAD_END, LAST_CHUNK, STREAM_HEAD, RequestReader, completion_request
from loadtest.turn.workload import PREFILL_S, TOKENS_PER_S, Message, Turn

_EVENT = (
    b'data: {"id":"chatcmpl-1","object":"chat.completion.chunk","created":1,"model":"small",'
    b'"choices":[{"index":0,"delta":{%b},"finish_reason":%b}]}\n\n'
)
_clients: dict[int, StreamClient] = {}
"""By their turn's number, which reaches the model as the request's `seed`."""


class StreamClient(asyncio.Protocol):
    """Takes one turn. To spare the CPU, nine in ten read nothing between the first token and the last."""

    def __init__(self, turn: Turn) -> None:
        self.turn = turn
        self.called_at = 0.0
        self.sent_at: list[float] = []
        """When the model sent each token."""
        self._is_timed = turn.number % 10 == 0
        self._is_generated = False
        self._pieces: list[bytes] = []
        self._received = 0
        self._closed = asyncio.Event()

    async def run(self, address: str, earlier: list[Message]) -> None:
        turn = self.turn
        _clients[turn.number] = self
        host, port = address.split(":")
        await asyncio.get_running_loop().create_connection(lambda: self, host, int(port))
        messages = [*earlier, {"role": "user", "content": turn.question}]
        body = {"seed": turn.number, "model": turn.user.persona, "user": turn.user.name, "stream": True, "messages": messages}
        self._transport.write(completion_request(body))
        await self._closed.wait()
        del _clients[turn.number]
        head, _, stream = b"".join(self._pieces).partition(HEAD_END)
        text = b"".join(re.findall(rb'"content": ?"([^"]*)', stream))
        turn.is_whole = DONE in stream and text.decode() == turn.reply
        turn.is_stored = b"Pilotfish-Stored: true" in head and b"Pilotfish-Stored: false" not in stream
        if not turn.is_stored:
            status = head.partition(b"\r")[0].decode()
            turn.error = f"a completion was not stored ({status})"
        turn.is_refused = head.startswith(b"HTTP/1.1 429") and b"retry-after:" in head.lower()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._pieces.append(data)
        if self.sent_at and (count := data.count(b'"content"')):
            self._on_tokens(count)
        if data.endswith(LAST_CHUNK) or not self._pieces[0].startswith(b"HTTP/1.1 200"):
            self._transport.close()

    def _on_tokens(self, count: int) -> None:
        now = monotonic()
        if not self._received:
            model_s = self.sent_at[0] - self.called_at
            self.turn.first_delay_s = now - self.turn.due - model_s
            if not self._is_timed and not self._is_generated:
                self._transport.pause_reading()
        elif self._is_timed:
            self.turn.later_delays_s += [now - sent for sent in self.sent_at[self._received :][:count]]
        self._received += count

    def on_generated(self) -> None:
        self._is_generated = True
        if not self._transport.is_closing():
            self._transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self._closed.set()


class Model(RequestReader):
    """Notes what a prompt has recalled, and streams its turn's reply."""

    def on_request(self, target: str, body: bytes) -> None:
        (seed,) = re.findall(rb'"seed": ?(\d+)', body)
        if int(seed) not in _clients:  # its client has given up
            self.transport.close()
            return
        client = self._client = _clients[int(seed)]
        client.called_at = monotonic()
        client.turn.on_recalled(body.partition(b"<recalled>")[2].partition(b"</recalled>")[0])
        deltas = [b'"content":"%b"' % token.encode() for token in client.turn.tokens]
        self._events = [encode_chunk(_EVENT % (delta, b"null")) for delta in deltas]
        self._events[0] = STREAM_HEAD + b"\r\n" + self._events[0]
        self._events[-1] += encode_chunk(_EVENT % (b"", b'"stop"') + DONE) + LAST_CHUNK
        self._loop = asyncio.get_running_loop()
        self._loop.call_later(PREFILL_S, self._send)

    def _send(self) -> None:
        sent_at = self._client.sent_at
        if not self.transport.is_closing():
            sent_at.append(monotonic())
            self.transport.write(self._events[len(sent_at) - 1])
            if len(sent_at) < len(self._events):
                self._loop.call_later(sent_at[0] + len(sent_at) / TOKENS_PER_S - sent_at[-1], self._send)
                return
        self._client.on_generated()
