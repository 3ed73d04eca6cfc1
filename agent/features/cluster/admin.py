"""Admin handlers under `/cluster`: members, health, keys, ping, leave, events and dashboard data."""

import base64
import binascii
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from aiohttp import web

from agent.admin.api import AdminApi, RequestError, json_response
from agent.cluster.status import KeysChanged, Member, Wan
from agent.core.schema import Named
from agent.features.cluster import bodies, views
from agent.features.cluster.spec import CLUSTER, MESH, NO_CLUSTER
from agent.framework.context import AgentContext
from agent.proxy.cache.purging import subject
from agent.runtime.bodies import read_json
from agent.runtime.events import EventRing
from agent.runtime.routes import Route

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode

KEY_BYTES: Final = (16, 24, 32)
EVENT_KINDS: Final = frozenset(("join", "update", "suspect", "refute", "fail", "leave", "reap", "conflict", "key"))
_MEMBER: Final = Named("PingWish", bodies.MemberName, require=("member",))
_KEY_CHANGE: Final = Named("KeyChange", bodies.KeyChange, require=("op",))


class ClusterApi(AdminApi):
    def __init__(self, agent: AgentContext) -> None:
        super().__init__(agent)
        self.ring: EventRing | None = None
        self._unsubscribe: Callable[[], None] = lambda: None
        self._mesh = agent.get(MESH)
        if (node := agent.get(CLUSTER)) is not None:
            self.ring = EventRing(int(self.agent.started_at * 1000), EVENT_KINDS, tuple(bodies.MemberEventText.__annotations__))
            self._unsubscribe = node.subscribe(self.ring.add)

    def close(self) -> None:
        """End the streams, so that the server can stop."""
        self._unsubscribe()
        if self.ring is not None:
            self.ring.close()

    def _node(self) -> ClusterNode:
        node = self.agent.get(CLUSTER)
        if node is None:
            raise RequestError(404, NO_CLUSTER)
        return node

    @Route("GET", "/cluster", "viewer", "The cluster as this agent sees it", bodies.Cluster, errors=(404,))
    async def snapshot(self, request: web.Request) -> web.StreamResponse:
        found = self._node().snapshot()
        response: bodies.Cluster = {
            **found,
            "members": [views.member(row) for row in found["members"]],
            "counts": views.counts(found["members"]),
        }
        return json_response(response)

    @Route("GET", "/cluster/members", "viewer", "List members with their state and metadata", Named("Members", list[Member]), errors=(404,))
    async def members(self, request: web.Request) -> web.StreamResponse:
        return json_response([views.member(row) for row in self._node().snapshot()["members"]])

    @Route(
        "GET",
        "/cluster/wan",
        "viewer",
        "Other regions, their round-trip times in ms and all gateways, as seen from this region",
        Wan,
        errors=(404,),
    )
    async def wan(self, request: web.Request) -> web.StreamResponse:
        return json_response(await self._node().wan())

    @Route(
        "GET",
        "/cluster/holders",
        "viewer",
        "Members whose hot-key digest probably contains a URL",
        bodies.Holders,
        errors=(400, 404),
        parameters={"service": "of the cache", "url": "http://host/path"},
        required=("url",),
    )
    async def holders(self, request: web.Request) -> web.StreamResponse:
        self._node()
        service, url = request.query.get("service", ""), request.query.get("url", "")
        try:
            host, target = subject("url", url)
        except ValueError as error:
            raise RequestError(400, f"url: found {url!r}, expected http://host/path: {error}") from None
        members, reporting_members = self._mesh.holders(service, host, target) if self._mesh is not None else ([], 0)
        return json_response(bodies.Holders(service=service, url=url, members=members, reporting_members=reporting_members))

    @Route("GET", "/cluster/health", "viewer", "Unhealthy members and this agent's local health", bodies.ClusterHealth, errors=(404,))
    async def health(self, request: web.Request) -> web.StreamResponse:
        found = self._node().snapshot()
        own, rows = found["self"], found["members"]
        response: bodies.ClusterHealth = {
            "name": own["name"],
            "health": own["health"],
            "health_score": own["health_score"],
            "problem": own["problem"],
            "failing_announcements": views.failing_announcements(self._mesh),
            "encrypted": own["encrypted"],
            "counts": views.counts(rows),
            "unhealthy_members": views.unhealthy_members(rows),
        }
        return json_response(response)

    @Route("GET", "/cluster/keys", "viewer", "Fingerprints of this agent's keys", bodies.Keys, errors=(404,))
    async def keys(self, request: web.Request) -> web.StreamResponse:
        found = self._node().snapshot()
        return json_response(bodies.Keys(encrypted=found["self"]["encrypted"], keys=found["keys"]))

    @Route(
        "POST",
        "/cluster/keys",
        "admin",
        "List, install, use or remove a key across the cluster",
        KeysChanged,
        errors=(400, 404),
        body=_KEY_CHANGE,
    )
    async def change_keys(self, request: web.Request) -> web.StreamResponse:
        node = self._node()
        body = await _body(request, bodies.KeyChange)
        op, key = body.get("op", ""), body.get("key", "")
        if op not in bodies.KEY_OPERATIONS:
            raise RequestError(400, f"op: expected one of {', '.join(bodies.KEY_OPERATIONS)}")
        if (op == "list") != (key == "") or (key and not _is_key(key)):
            expected = "none for list" if op == "list" else "base64 of 16, 24 or 32 bytes"
            raise RequestError(400, f"key: expected {expected}")  # do not echo the value: it may be a mistyped key
        try:
            return json_response(await node.change_keys(op, key, force=body.get("force", False)))
        except ValueError as error:
            raise RequestError(400, f"{op}: {str(error).replace(key, '(key)') if key else error}") from None

    @Route("POST", "/cluster/leave", "admin", "Leave the cluster; the agent keeps running standalone", bodies.Left, errors=(404,))
    async def leave(self, request: web.Request) -> web.StreamResponse:
        await self._node().leave()
        return json_response(bodies.Left(status="left"))

    @Route(
        "POST",
        "/cluster/remove",
        "admin",
        "Mark a permanently failed member as having left",
        bodies.Removed,
        errors=(400, 404, 409),
        body=_MEMBER,
    )
    async def remove(self, request: web.Request) -> web.StreamResponse:
        node = self._node()
        name = await _member(request)
        try:
            node.remove(name)
        except LookupError:
            raise RequestError(404, f"no member is called {name!r}") from None
        except ValueError as error:
            raise RequestError(409, str(error)) from None
        return json_response(bodies.Removed(member=name, state="left"))

    @Route("POST", "/cluster/ping", "operator", "Probe a member", bodies.Ping, errors=(400, 404, 504), body=_MEMBER)
    async def ping(self, request: web.Request) -> web.StreamResponse:
        node = self._node()
        name = await _member(request)
        try:
            rtt_s = await node.ping(name)
        except LookupError:
            raise RequestError(404, f"no member is called {name!r}") from None
        except TimeoutError:
            raise RequestError(504, f"{name} does not respond; is it running, and is its clock within 30 s of this agent's?") from None
        return json_response(bodies.Ping(member=name, rtt_ms=round(rtt_s * 1000, 3)))

    @Route(
        "GET",
        "/cluster/events",
        "viewer",
        "Stream server-sent events; resume with Last-Event-ID",
        "text/event-stream",
        errors=(404, 503),
        parameters={"recent": "number of recent events to replay first"},
    )
    async def events(self, request: web.Request) -> web.StreamResponse:
        self._node()
        assert self.ring is not None, "started"
        return await self.ring.stream(request)

    @Route(
        "GET",
        "/cluster/mesh",
        "viewer",
        "Data for the mesh page: members, latency, services, caches",
        Named("Mesh", bodies.MeshView),
        errors=(404,),
    )
    async def mesh(self, request: web.Request) -> web.StreamResponse:
        found = self._node().snapshot()
        own, rows = found["self"], found["members"]
        now = self.agent.loop.time()
        clusters = [cluster.snapshot(now) for _, cluster in sorted(self.agent.path.clusters.items())]
        shown = [views.member(row) for row in rows]
        for row in shown:
            if row["name"] == own["name"]:
                row["cache"] = views.cache_use(self.agent.path)
        response: bodies.MeshView = {
            "self": own,
            "counts": views.counts(rows),
            "members": shown,
            "latency": views.latency(own["name"], rows),
            "services": views.services(clusters, rows),
        }
        return json_response(response)


def _is_key(text: str) -> bool:
    try:
        return len(base64.b64decode(text, validate=True)) in KEY_BYTES
    except binascii.Error, ValueError:
        return False


async def _member(request: web.Request) -> str:
    name: str = (await _body(request, bodies.MemberName)).get("member", "")
    if not name:
        raise RequestError(400, "member: expected a member's name")
    return name


async def _body[Body: (bodies.KeyChange, bodies.MemberName)](request: web.Request, kind: type[Body]) -> Body:
    """Parse a JSON object whose values are strings and booleans. Raises RequestError."""
    names = kind.__annotations__.keys()
    try:
        body = await read_json(request)
    except ValueError:
        raise RequestError(400, "the body is not JSON") from None
    if not isinstance(body, dict) or not body.keys() <= names:
        raise RequestError(400, f"the body: expected a JSON object of {', '.join(sorted(names))}")
    for name, value in body.items():
        if kind.__annotations__[name] is bool:
            if not isinstance(value, bool):
                raise RequestError(400, f"{name}: expected true or false")
        elif not isinstance(value, str):
            raise RequestError(400, f"{name}: expected text")
    return cast("Body", body)
