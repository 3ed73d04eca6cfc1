"""What the request handlers share. The app keeps no other state, so any instance can serve any player."""

import time
from dataclasses import dataclass, field
from typing import Any, Final

import aiohttp
from aiohttp import web

from pilotfish import AsyncSidecar

from .accounts import Accounts
from .characters import Characters
from .models import Model
from .replies import HOST
from .shop import Shop

REFRESH_S: Final = 1.0


@dataclass
class Services:
    sidecar: AsyncSidecar
    accounts: Accounts
    shop: Shop
    model: Model
    characters: Characters
    http: aiohttp.ClientSession
    browser_url: str
    """Where pages reach the browser listener. Empty: through this app."""
    browser_listener: str
    """The address to which this app then relays them."""
    _overview: dict[str, Any] = field(default_factory=dict)
    _refresh_at: float = 0.0

    async def overview(self) -> dict[str, Any]:
        """The replication status and the innkeeper's emotions. All tabs share one reading per second."""
        if not self._overview or time.monotonic() >= self._refresh_at:
            self._refresh_at = time.monotonic() + REFRESH_S
            status = await self.sidecar.documents.status()
            remote = {replica["region"] for replica in status["replicas"]} - {status["region"]}
            reachable = remote & {replica["region"] for replica in status["replicas"] if replica["reachable"]}
            regions = {"own": status["region"], "connected": sorted(reachable), "lost": sorted(remote - reachable)}
            self._overview = {"regions": regions, "emotions": await self.sidecar.persona(HOST).emotions()}
        return self._overview


SERVICES: Final = web.AppKey("services", Services)
