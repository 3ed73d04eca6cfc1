"""Sends scaling decisions to a signed webhook (standardwebhooks.com: `webhook-id`, `webhook-timestamp`, `webhook-signature`)."""

import asyncio
import json
from pathlib import Path
from typing import Any, Final

import aiohttp

from agent.core.webhook_signature import secret_of, signed_headers
from agent.runtime.http_client import client_session
from agent.runtime.outbound_http import MeshConnector

ATTEMPTS_MAX: Final = 4
PAUSE_S: Final = 0.5
"""Delay before the first retry, doubled for each further one."""
TIMEOUT: Final = aiohttp.ClientTimeout(total=3.0)


class WebhookError(Exception):
    """The webhook could not be delivered."""


async def deliver(url: str, secret_file: str, ident: str, wall: float, document: dict[str, Any]) -> None:
    """Deliver a webhook. Retries reuse the `webhook-id`, so the receiver can deduplicate. Raises WebhookError."""
    try:
        keys = [secret_of(Path(secret_file).read_text(encoding="utf-8"))] if secret_file else []
    except (OSError, ValueError) as error:
        raise WebhookError(f"coordinator.scaling.webhook_secret_file: {error}") from None
    if not keys:
        raise WebhookError("coordinator.scaling.webhook_secret_file is not set: nothing is sent unsigned")
    body = json.dumps(document).encode()
    headers = signed_headers(keys, ident, int(wall), body)
    last_error = ""
    async with client_session(TIMEOUT, connector=MeshConnector()) as session:
        for attempt in range(ATTEMPTS_MAX):
            if attempt:
                await asyncio.sleep(PAUSE_S * 2 ** (attempt - 1))
            try:
                async with session.post(url, data=body, headers=headers, allow_redirects=False) as response:
                    if 200 <= response.status < 300:
                        return
                    last_error = f"{response.status}"
                    if response.status < 500 and response.status not in (408, 429):
                        break
            except (OSError, TimeoutError, aiohttp.ClientError) as error:
                last_error = f"{type(error).__name__}: {error}"
    raise WebhookError(f"{url}: {last_error}")
