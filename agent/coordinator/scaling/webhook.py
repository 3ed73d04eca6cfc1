"""Sends scaling decisions to a signed webhook (standardwebhooks.com: `webhook-id`, `webhook-timestamp`, `webhook-signature`)."""

import asyncio
import base64
import hashlib
import hmac
import json
from pathlib import Path
from typing import Any, Final

import aiohttp

from agent.runtime.outbound_http import MeshConnector

ATTEMPTS_MAX: Final = 4
PAUSE_S: Final = 0.5
"""Delay before the first retry, doubled for each further one."""
TIMEOUT: Final = aiohttp.ClientTimeout(total=3.0)
PREFIX: Final = "whsec_"


class WebhookError(Exception):
    """The webhook could not be delivered."""


def secret_of(text: str) -> bytes:
    """Parse a secret: `whsec_` followed by base64, or else raw bytes. Raises ValueError."""
    text = text.strip()
    secret = base64.b64decode(text.removeprefix(PREFIX), validate=True) if text.startswith(PREFIX) else text.encode()
    if len(secret) < 16:
        raise ValueError(f"found a secret of {len(secret)} bytes, expected at least 16")
    return secret


def signature(secret: bytes, ident: str, at: int, body: bytes) -> str:
    """Return the value of the `webhook-signature` header."""
    mac = hmac.new(secret, f"{ident}.{at}.".encode() + body, hashlib.sha256).digest()
    return "v1," + base64.b64encode(mac).decode()


async def deliver(url: str, secret_file: str, ident: str, wall: float, document: dict[str, Any]) -> None:
    """Deliver a webhook. Retries reuse the `webhook-id`, so the receiver can deduplicate. Raises WebhookError."""
    try:
        secret = secret_of(Path(secret_file).read_text(encoding="utf-8")) if secret_file else b""
    except (OSError, ValueError) as error:
        raise WebhookError(f"coordinator.scaling.webhook_secret_file: {error}") from None
    if not secret:
        raise WebhookError("coordinator.scaling.webhook_secret_file is not set: nothing is sent unsigned")
    body = json.dumps(document).encode()
    at = int(wall)
    headers = {
        "Content-Type": "application/json",
        "webhook-id": ident,
        "webhook-timestamp": str(at),
        "webhook-signature": signature(secret, ident, at, body),
    }
    last_error = ""
    async with aiohttp.ClientSession(connector=MeshConnector(), timeout=TIMEOUT) as session:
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
