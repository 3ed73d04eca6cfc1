"""What the request handlers share. The app keeps no other state, so any instance can serve any player."""

import time
from dataclasses import dataclass, field
from typing import Any, Final

import aiohttp
from aiohttp import web

from pilotfish import AsyncSidecar

from .accounts import Account, Accounts
from .characters import Characters
from .models import Model
from .replies import HOST
from .shop import Shop

REFRESH_S: Final = 1.0


def _mood(*parts: dict[str, float]) -> dict[str, float]:
    """Add emotions up, and round them, as a prompt does."""
    names = {name for part in parts for name in part}
    sums = {name: sum(part.get(name, 0.0) for part in parts) for name in names}
    return {name: level for name, total in sums.items() if (level := round(max(-1.0, min(total, 1.0)), 2))}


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

    async def overview(self, account: Account) -> dict[str, Any]:
        """The replication status, and the innkeeper's moods as this player's prompts have them."""
        shared = await self._shared_overview()
        own = await self.sidecar.persona(HOST).emotions(user=account.id)
        moods = {"common": _mood(shared["emotions"]), "private": _mood(shared["emotions"], own)}
        return {"regions": shared["regions"], "moods": moods}

    async def _shared_overview(self) -> dict[str, Any]:
        """All tabs share one reading per second."""
        if not self._overview or time.monotonic() >= self._refresh_at:
            self._refresh_at = time.monotonic() + REFRESH_S
            status = await self.sidecar.documents.status()
            remote = {replica["region"] for replica in status["replicas"]} - {status["region"]}
            reachable = remote & {replica["region"] for replica in status["replicas"] if replica["reachable"]}
            regions = {"own": status["region"], "connected": sorted(reachable), "lost": sorted(remote - reachable)}
            self._overview = {"regions": regions, "emotions": await self.sidecar.persona(HOST).emotions()}
        return self._overview


SERVICES: Final = web.AppKey("services", Services)
