"""Counts how a request really ended, where its HTTP status does not tell."""

from typing import Final

from agent.core.http import grpc
from agent.proxy import flags
from agent.proxy.inference.core.websocket_frames import SERVICE_RESTART, close_frame
from agent.proxy.telemetry.counters import ServiceCounters

SILENCE_S: Final = 1.0
"""A client that leaves after this long without output has given up. One that leaves sooner has stopped a reply."""
_BROKEN: Final = (flags.UPSTREAM_RESET, flags.UPSTREAM_TIMEOUT, flags.UPSTREAM_PROTOCOL_ERROR, flags.SHARD_ELSEWHERE)
_CLOSE_FRAME: Final = 0x88
_CLOSE_FRAME_BYTES_MAX: Final = 131
_RECONNECT: Final = close_frame(SERVICE_RESTART)

NEITHER: Final = 0
UPSTREAM: Final = 1
CLIENT: Final = 2
"""The sides of a tunnel."""


def count_outcome(counters: ServiceCounters, status: int, grpc_status: int, flag: str, silent_s: float) -> None:
    """Count a forwarded request that has ended. `silent_s` is the time since its last output, or infinity if it had none."""
    if status >= 500:
        return
    if flag in _BROKEN or grpc_status in grpc.SERVER_ERRORS:
        counters.failed_late += 1
    elif flag == flags.DOWNSTREAM_CLOSED:
        if silent_s >= SILENCE_S:
            counters.abandoned += 1
    elif status >= 400 or grpc_status > grpc.OK:
        counters.rejected += 1


def looks_like_close(data: bytes) -> bool:
    """Whether a read from a WebSocket is a Close frame. A guess that needs no parsing, and so is good only for statistics."""
    return 2 <= len(data) <= _CLOSE_FRAME_BYTES_MAX and data[0] == _CLOSE_FRAME


def asks_to_reconnect(data: bytes) -> bool:
    """Whether a read from a WebSocket ends with the Close frame that an agent sends when a key moves."""
    return data.endswith(_RECONNECT)
