"""Reports the exceptions that reach the event loop."""

import asyncio
import traceback
from typing import Any, Final

UVLOOP_TLS_FILE: Final = "uvloop/sslproto.pyx"


def report(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an exception as asyncio does, unless it is the failure of a TLS handshake that the agent had cancelled."""
    if not _is_abandoned_handshake(context):
        loop.default_exception_handler(context)


def _is_abandoned_handshake(context: dict[str, Any]) -> bool:
    """uvloop starts a handshake before it awaits the handshake's future, and a cancellation in between leaves that future pending.

    If the peer closes the connection at that moment, the future gets an exception that no caller can retrieve.
    """
    error = context.get("exception")
    if "future" not in context or not isinstance(error, OSError):
        return False
    files = {frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__)}
    return files == {UVLOOP_TLS_FILE}
