"""Joins the later tokens of a stream while the agent is busy."""

from typing import Final

from agent.proxy.exchange import Exchange
from agent.proxy.inference.forward import ModelForward
from agent.runtime.token_clock import TokenClock

JOINED_BYTES_MAX: Final = 16_384
"""A stream that brings this much at once is not slowed down."""


class TokenJoiner:
    """Passes on what has arrived, and then stops reading until the clock's next tick.

    The kernel gathers the tokens meanwhile, so they do not wake the agent. An HTTP/2 stream shares
    its socket and keeps arriving, so its tokens gather here.
    """

    def __init__(self, exchange: Exchange, forward: ModelForward, clock: TokenClock) -> None:
        self._exchange = exchange
        self._forward = forward
        self._clock = clock
        self._joined = b""
        self._arrived_bytes = 0
        """Since the last wait began."""
        self._is_scheduled = False

    def add(self, piece: bytes) -> None:
        self._joined += piece
        if not self._is_scheduled and self._clock.is_busy():
            self._is_scheduled = True
            self._exchange.path.loop.call_soon(self._flush_and_wait)  # this read may bring more
        if self._is_scheduled:
            self._arrived_bytes += len(piece)
        if not self._is_scheduled or self._arrived_bytes >= JOINED_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        joined, self._joined = self._joined, b""
        if joined:
            self._exchange.on_body(joined)

    def _flush_and_wait(self) -> None:
        self._is_scheduled = 0 < self._arrived_bytes < JOINED_BYTES_MAX and self._clock.is_busy()
        self._arrived_bytes = 0
        self.flush()
        if self._is_scheduled:
            self._forward.pause_briefly()
            self._clock.at_next_tick(self._on_tick)

    def _on_tick(self) -> None:
        if not self._exchange.connection.writing_paused:
            self._forward.resume()
        self._flush_and_wait()
