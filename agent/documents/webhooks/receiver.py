"""Posts signed events to one URL, and slows down while it is unavailable or asks for a pause."""

import asyncio
import time
from collections import Counter
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path
from typing import Final

import aiohttp

from agent.core.backoff import Backoff
from agent.core.webhook_signature import keys_of_file, secret_of, signed_headers
from agent.documents.config import DocumentWebhook
from agent.runtime.http_client import client_session
from agent.runtime.log import Logger
from agent.runtime.outbound_http import MeshConnector

TIMEOUT: Final = aiohttp.ClientTimeout(total=15.0)
IN_FLIGHT_MAX: Final = 32
PAUSE_S: Final = (0.25, 5.0)
REQUESTED_PAUSE_MAX_S: Final = 3600.0
"""Limits `Retry-After`, and is the pause after status 410."""
SECRET_READ_S: Final = 1.0
WARNING_INTERVAL_S: Final = 60.0
NOT_SENT: Final = 0
"""Stands for the status of a failed connection."""
_UNAVAILABLE: Final = frozenset({NOT_SENT, 410, 429, 502, 503})
"""Other failures may concern only one event, so they delay no other."""


def is_accepted(status: int) -> bool:
    return 200 <= status < 300


def requested_pause_s(status: int, retry_after: str, now: float) -> float:
    """How long a failed response asks the sender to stop. `now` is a Unix time."""
    if status == HTTPStatus.GONE:
        return REQUESTED_PAUSE_MAX_S
    try:
        seconds = float(retry_after) if retry_after.isdecimal() else parsedate_to_datetime(retry_after).timestamp() - now
    except (ValueError, OverflowError):
        return 0.0
    return min(max(seconds, 0.0), REQUESTED_PAUSE_MAX_S)


class Receiver:
    def __init__(self, name: str, config: DocumentWebhook, log: Logger) -> None:
        self.name = name
        self.outcomes = Counter(delivered=0, failed=0)
        self.slots = asyncio.Semaphore(IN_FLIGHT_MAX)
        """Hold one while building and sending an event."""
        self._config = config
        self._log = log
        self._keys = [secret_of(config.secret)] if config.secret else []
        self._secret_read_at = -SECRET_READ_S
        self._reading_secret = asyncio.Lock()
        self._session = client_session(TIMEOUT, connector=MeshConnector())
        self._backoff = Backoff(*PAUSE_S)
        self._pause_s = 0.0
        self._resume_at = 0.0
        self._stopped_until = 0.0
        """At the receiver's request. Unlike a pause, a success of another request does not end it."""
        self._warned_at = -WARNING_INTERVAL_S

    async def wait_until_due(self) -> None:
        """While the receiver is unavailable, one caller passes after each pause."""
        while (left_s := self._due_at() - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(min(left_s, PAUSE_S[0]))
        self._resume_at = time.monotonic() + self._pause_s

    def _due_at(self) -> float:
        return max(self._stopped_until, self._resume_at if self._pause_s else 0.0)

    async def send(self, event_id: str, body: bytes) -> int:
        """Make one attempt, and return its status."""
        await self._read_secret()
        status, problem = await self._post(event_id, body) if self._keys else (NOT_SENT, "no secret")
        if status in _UNAVAILABLE:
            self._pause_s = self._backoff.next_s()
        else:
            self._pause_s = 0.0
            self._backoff.reset()
        self.outcomes["delivered" if is_accepted(status) else "failed"] += 1
        if not is_accepted(status):
            self._warn(f"{problem}; the agent retries")
        return status

    async def _post(self, event_id: str, body: bytes) -> tuple[int, str]:
        headers = signed_headers(self._keys, event_id, int(time.time()), body)
        try:
            async with self._session.post(self._config.url, data=body, headers=headers, allow_redirects=False) as response:
                await response.content.read(65_536)  # lets the connection be reused
        except TimeoutError:
            return HTTPStatus.GATEWAY_TIMEOUT, "no response in time"
        except (OSError, ValueError, aiohttp.ClientError) as error:
            return NOT_SENT, type(error).__name__  # the text may quote a URL with credentials
        status = response.status
        pause_s = 0.0 if is_accepted(status) else requested_pause_s(status, response.headers.get("Retry-After", ""), time.time())
        if not pause_s:
            return status, f"status {status}"
        self._stopped_until = max(self._stopped_until, time.monotonic() + pause_s)
        return status, f"status {status}, which stops all events for {pause_s:.0f} s"

    async def _read_secret(self) -> None:
        """An unreadable file leaves the earlier secrets in use."""
        if not self._config.secret_file:
            return
        async with self._reading_secret:
            if time.monotonic() - self._secret_read_at < SECRET_READ_S:
                return
            try:
                async with asyncio.timeout(TIMEOUT.total):
                    self._keys = keys_of_file(await asyncio.to_thread(Path(self._config.secret_file).read_text, "utf-8"))
            except (OSError, ValueError) as error:
                self._warn(f"cannot read secret_file: {error}")
            self._secret_read_at = time.monotonic()

    def _warn(self, text: str) -> None:
        if time.monotonic() - self._warned_at > WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            self._log.warning("webhook_failed", webhook=self.name, text=text)

    async def close(self) -> None:
        await self._session.close()
