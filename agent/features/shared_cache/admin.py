"""`GET /cluster/cache`: peer cache membership and the owner of a key."""

from typing import TYPE_CHECKING

from aiohttp import web

from agent.admin.api import AdminApi, RequestError
from agent.core.breaker import STATE_NAMES
from agent.core.schema import Named
from agent.features.cluster.spec import CLUSTER, NO_CLUSTER
from agent.features.shared_cache.spec import SHARED_CACHE
from agent.features.shared_cache.status import SharedCacheStatus
from agent.proxy.cache.purging import subject
from agent.proxy.remote_cache.spaces import space_of
from agent.runtime.routes import Route

if TYPE_CHECKING:
    from agent.features.shared_cache.service import SharedCache


class SharedCacheApi(AdminApi):
    @Route(
        "GET",
        "/cluster/cache",
        "viewer",
        "Members that share their cache, and the owner of a URL",
        Named("SharedCache", SharedCacheStatus),
        errors=(400, 404),
        parameters={"service": "of the cache", "url": "http://host/path"},
    )
    async def cache(self, request: web.Request) -> web.Response:
        if self.agent.get(CLUSTER) is None:
            raise RequestError(404, NO_CLUSTER)
        service, url = request.query.get("service", ""), request.query.get("url", "")
        cache = self.agent.get(SHARED_CACHE)
        try:
            if url:
                subject("url", url)
            if cache is None:
                return web.json_response(SharedCacheStatus(spaces={}, peers={}, owner="", warm=None))
            return web.json_response(_describe(cache, service, url))
        except ValueError as error:
            raise RequestError(400, f"url: expected http://host/path: {error}") from None


def _describe(sharing: SharedCache, service: str, url: str) -> SharedCacheStatus:
    """Build the response to `GET /cluster/cache`. Raises ValueError for an invalid URL."""
    fleet = sharing.fleet
    found: SharedCacheStatus = {"spaces": {}, "peers": {}, "owner": "", "warm": sharing.warm}
    if fleet is None:
        return found
    for space in sorted(fleet.spaces):
        ring = fleet.ring(space)
        if ring is not None:
            shares = {name: round(share, 4) for name, share in ring.shares().items()}
            found["spaces"][space] = {"members": list(ring.members), "view": f"{ring.view:012x}", "shares": shares}
    found["peers"] = {
        name: {"address": f"{place[0]}:{place[1]}", "connected": fleet.channel.transport.connected(name), "breaker": state}
        for name, place in sorted(fleet.places.items())
        for state in [STATE_NAMES[fleet.channel.states().get(name, 0)]]
    }
    if url:
        host, target = subject("url", url)
        found["owner"] = fleet.owner(space_of(service), sharing.key_of(service, host, target))
    return found
