"""Posts signed events to a URL."""

import asyncio
import time
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path
from typing import Final

from agent.core.webhook_signature import keys_of_file, secret_of, signed_headers
from agent.documents.destinations.config import Destination
from agent.documents.destinations.http import HTTP_ERRORS, HttpClient, failed_attempt
from agent.documents.destinations.interfaces import NOT_SENT, Attempt, Message, is_accepted

REQUESTED_PAUSE_MAX_S: Final = 3600.0
"""Limits `Retry-After`, and is the pause after status 410."""
SECRET_READ_S: Final = 1.0
SECRET_TIMEOUT_S: Final = 2.0


def requested_pause_s(status: int, retry_after: str, now: float) -> float:
    """How long a failed response asks the sender to stop. `now` is a Unix time."""
    if status == HTTPStatus.GONE:
        return REQUESTED_PAUSE_MAX_S
    try:
        seconds = float(retry_after) if retry_after.isdecimal() else parsedate_to_datetime(retry_after).timestamp() - now
    except ValueError, OverflowError:
        return 0.0
    return min(max(seconds, 0.0), REQUESTED_PAUSE_MAX_S)


class WebhookSink:
    def __init__(self, destination: Destination, warn: Callable[[str], None]) -> None:
        self._destination = destination
        self._warn = warn
        self._keys = [secret_of(destination.secret)] if destination.secret else []
        self._secret_read_at = -SECRET_READ_S
        self._reading_secret = asyncio.Lock()
        self._http = HttpClient(destination.ca_file)

    async def send(self, message: Message) -> Attempt:
        await self._read_secret()
        if not self._keys:
            return Attempt(NOT_SENT, "no secret")
        headers = signed_headers(self._keys, message.id, int(time.time()), message.body)
        try:
            async with self._http.request("POST", self._destination.url, message.body, headers) as response:
                await response.content.read(65_536)  # lets the connection be reused
        except HTTP_ERRORS as error:
            return failed_attempt(error)
        status = response.status
        pause_s = 0.0 if is_accepted(status) else requested_pause_s(status, response.headers.get("Retry-After", ""), time.time())
        if not pause_s:
            return Attempt(status, f"status {status}")
        return Attempt(status, f"status {status}, which stops all events for {pause_s:.0f} s", pause_s)

    async def _read_secret(self) -> None:
        """An unreadable file leaves the earlier secrets in use."""
        if not self._destination.secret_file:
            return
        async with self._reading_secret:
            if time.monotonic() - self._secret_read_at < SECRET_READ_S:
                return
            try:
                async with asyncio.timeout(SECRET_TIMEOUT_S):
                    self._keys = keys_of_file(await asyncio.to_thread(Path(self._destination.secret_file).read_text, "utf-8"))
            except (OSError, ValueError) as error:
                self._warn(f"cannot read secret_file: {error}")
            self._secret_read_at = time.monotonic()

    async def close(self) -> None:
        await self._http.close()
