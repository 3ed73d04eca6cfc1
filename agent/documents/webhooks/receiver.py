"""Posts signed events to one URL, and slows down while it is unavailable."""

import asyncio
import time
from collections import Counter
from typing import Final

import aiohttp

from agent.core.webhook_signature import secret_of, signed_headers
from agent.documents.config import DocumentWebhook
from agent.runtime.http_client import client_session
from agent.runtime.log import Logger
from agent.runtime.outbound_http import MeshConnector

TIMEOUT: Final = aiohttp.ClientTimeout(total=15.0)
IN_FLIGHT_MAX: Final = 32
PAUSE_S: Final = (0.25, 5.0)
WARNING_INTERVAL_S: Final = 60.0
_UNAVAILABLE: Final = frozenset({0, 429, 502, 503})
"""0 stands for a failed connection. Other failures may concern only one event, so they delay no other."""


class Receiver:
    def __init__(self, name: str, config: DocumentWebhook, log: Logger) -> None:
        self.name = name
        self.outcomes = Counter(delivered=0, failed=0)
        self.slots = asyncio.Semaphore(IN_FLIGHT_MAX)
        """Hold one while building and sending an event."""
        self._url, self._secret = config.url, secret_of(config.secret)
        self._log = log
        self._session = client_session(TIMEOUT, connector=MeshConnector())
        self._pause_s = self._resume_at = 0.0
        self._warned_at = -WARNING_INTERVAL_S

    async def wait_until_due(self) -> None:
        """While the receiver is unavailable, one caller passes after each pause."""
        while self._pause_s and (left_s := self._resume_at - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(min(left_s, PAUSE_S[0]))
        self._resume_at = time.monotonic() + self._pause_s

    async def send(self, event_id: str, body: bytes) -> bool:
        headers = signed_headers(self._secret, event_id, int(time.time()), body)
        try:
            async with self._session.post(self._url, data=body, headers=headers, allow_redirects=False) as response:
                await response.content.read(65_536)  # lets the connection be reused
                status, problem = response.status, f"status {response.status}"
        except TimeoutError:
            status, problem = 504, "no response in time"
        except (OSError, ValueError, aiohttp.ClientError) as error:
            status, problem = 0, type(error).__name__  # the text may quote a URL with credentials
        self._pause_s = min(max(self._pause_s * 2, PAUSE_S[0]), PAUSE_S[1]) if status in _UNAVAILABLE else 0.0
        is_delivered = 200 <= status < 300
        self.outcomes["delivered" if is_delivered else "failed"] += 1
        if not is_delivered and time.monotonic() - self._warned_at > WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            self._log.warning("webhook_failed", webhook=self.name, text=f"{problem}; the agent retries")
        return is_delivered

    async def close(self) -> None:
        await self._session.close()
