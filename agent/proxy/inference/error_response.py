"""A service's error response, read before another service is tried so that the client can still get it."""

import re
from collections.abc import Callable
from typing import Any, Final

from agent.core.http.head import ResponseHead
from agent.proxy import flags
from agent.proxy.datapath import DataPath
from agent.proxy.inference.core.request_body import inflate
from agent.proxy.sink import Failure

BYTES_MAX: Final = 16_384
READ_S: Final = 1.0
UNAUTHORIZED_STATUSES: Final = (401, 403)
_ABOUT_ID: Final = re.compile(rb"previous.response|response.id|response with id", re.IGNORECASE)


def is_retryable(status: int) -> bool:
    return status == 429 or status >= 500


class ErrorResponse:
    def __init__(self, path: DataPath, head: ResponseHead, on_timeout: Callable[[], None]) -> None:
        self.head = head
        self.body = b""
        self.complete = False
        self._retry_after_s = path.retry_after_s(head)
        self._timer: Any = path.loop.call_later(READ_S, on_timeout)

    def add(self, piece: bytes) -> bool:
        """Returns False once the body is too long to keep."""
        self.body += piece
        return len(self.body) <= BYTES_MAX

    def stop_timer(self) -> None:
        self._timer.cancel()

    def is_unknown_id(self, *, is_probe: bool) -> bool:
        """Whether the service may not know the stored response that the request names. OpenAI reports that with 400."""
        if is_probe:
            return self.head.status not in UNAUTHORIZED_STATUSES
        if self.head.status != 400:
            return self.head.status == 404
        text, _ = inflate(self.body, (self.head.get(b"content-encoding") or b"").lower(), BYTES_MAX)
        return _ABOUT_ID.search(text) is not None

    def as_failure(self, service: str) -> Failure:
        """Stands in for a response that cannot be passed on."""
        status = self.head.status
        detail = f"{service} responded with {status}"
        if status not in (404, 429, 500, 503, 504):
            status = 502
        return Failure(status, flags.UPSTREAM_RESET, detail, self._retry_after_s)
