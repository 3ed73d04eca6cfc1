"""The definition of a failed request, which the metrics, reports, access log and spans share."""

from typing import Final

from agent.proxy import flags
from agent.proxy.http import grpc
from agent.proxy.inference.core.websocket_frames import SERVICE_RESTART, close_frame
from agent.proxy.telemetry.counters import BROKEN, GRPC_ERROR, HANG_S, SERVER_ERROR, ServiceCounters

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


def failure_of(status: int, grpc_status: int, flag: str, is_local: bool) -> str:
    """Return why a request failed, or an empty string. If the client left first, `is_hang` and `is_stall` decide."""
    if status >= 500:
        return SERVER_ERROR
    if is_local:  # a refusal, which gRPC may express as a server error
        return ""
    if flag in _BROKEN:
        return BROKEN
    if grpc_status in grpc.SERVER_ERRORS:
        return GRPC_ERROR
    return ""


def is_hang(counters: ServiceCounters, waited_s: float) -> bool:
    """Whether a client that left before the first byte had waited unusually long for this service. Call once for each such client.

    Slow responses are counted, not their share, because long polls and model calls are often few among a service's quick requests.
    """
    return waited_s >= HANG_S and not counters.take_usual_wait(waited_s)


def is_stall(counters: ServiceCounters, silent_s: float) -> bool:
    """Whether a client that left in the middle of a reply had seen a pause that is unusually long for this service."""
    return silent_s >= SILENCE_S and silent_s >= 2.0 * counters.usual_pause_s


def count_symptoms(counters: ServiceCounters, status: int, grpc_status: int, flag: str, silent_s: float) -> None:
    """Count what need not be a failure, but shows one if a new version has more of it than the old.

    `silent_s` is the time since the forwarded request's last output, or infinity if it had none.
    """
    if flag == flags.DOWNSTREAM_CLOSED:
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
