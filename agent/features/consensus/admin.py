"""Admin handlers under `/consensus`: status, membership changes, mode, limits and snapshots."""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from agent.admin.api import AdminApi, RequestError, json_response
from agent.consensus.hierarchy.status import GlobalStatus
from agent.consensus.status import MODE_SETTINGS, MemberStatus, ModeStatus
from agent.core.schema import COUNT, Named, array, mapping
from agent.features.cluster.spec import CLUSTER
from agent.features.consensus import bodies
from agent.features.consensus.spec import CONSENSUS, GLOBAL_STATE, HIERARCHY
from agent.features.documents.spec import DOCUMENTS
from agent.runtime.api.errors import ApiError
from agent.runtime.bodies import read_json
from agent.runtime.routes import Route

if TYPE_CHECKING:
    from agent.consensus.hierarchy.service import Hierarchy
    from agent.consensus.service import Consensus

NO_CONSENSUS: Final = "no consensus is configured: set consensus (docs/operations/consensus.md) and start the agent again"
NO_HIERARCHY: Final = "no global group is configured: set consensus.hierarchy (docs/concepts/hierarchy.md) and start the agent again"

_STATUS: Final = Named("Consensus", bodies.ConsensusStatus)
_MEMBERS: Final = Named("ConsensusMembers", array(Named("ConsensusMember", MemberStatus)))
_REGIONS: Final = Named("ConsensusRegions", GlobalStatus)
_MODE: Final = Named("ConsensusMode", ModeStatus)
_LIMITS: Final = Named("ConsensusLimits", mapping(COUNT))
_SNAPSHOT: Final = Named("ConsensusSnapshot", bodies.SnapshotTaken)

_command: Final = partial(Route, "POST", errors=(400, 404, 409, 504))
_member_command: Final = partial(
    _command, response=Named("ConsensusOrder", bodies.MemberChangeAccepted), body=Named("ConsensusWish", bodies.AgentName)
)
_region_command: Final = partial(
    _command, response=Named("ConsensusRegionOrder", bodies.RegionChangeAccepted), body=Named("ConsensusRegion", bodies.RegionName)
)


class ConsensusApi(AdminApi):
    def _consensus(self) -> Consensus:
        consensus = self.agent.get(CONSENSUS)
        if consensus is None:
            raise RequestError(404, NO_CONSENSUS)
        return consensus

    @Route("GET", "/consensus", "viewer", "Consensus group status, as this agent sees it", _STATUS, errors=(404,))
    async def status(self, request: web.Request) -> web.StreamResponse:
        found = self._consensus().status()
        hierarchy = self.agent.get(HIERARCHY)
        response: bodies.ConsensusStatus = {**found, "global": hierarchy.status() if hierarchy is not None else None}
        return json_response(response)

    @Route("GET", "/consensus/members", "viewer", "List members and eligible agents", _MEMBERS, errors=(404,))
    async def members(self, request: web.Request) -> web.StreamResponse:
        return json_response(self._consensus().status()["members"])

    @_member_command("/consensus/add", "admin", "Make an agent a voter")
    @_member_command("/consensus/remove", "admin", "Remove a member")
    @_member_command("/consensus/transfer", "operator", "Transfer leadership to the given voter, or to the best candidate")
    async def change_member(self, request: web.Request) -> web.StreamResponse:
        consensus = self._consensus()
        action = request.path.rpartition("/")[2]
        name = await _name(request, bodies.AgentName)
        if not name and action != "transfer":
            raise RequestError(400, "agent: expected an agent's name")
        try:
            await consensus.admin_commands.execute(action, name)
        except consensus.admin_commands.Error as error:
            raise RequestError(409, str(error)) from None
        except TimeoutError:
            raise RequestError(504, "the leader did not respond in time; check the outcome with `pilotfish consensus members`") from None
        return json_response(bodies.MemberChangeAccepted(status="accepted", order=action, agent=name))

    def _hierarchy(self) -> Hierarchy:
        self._consensus()
        hierarchy = self.agent.get(HIERARCHY)
        if hierarchy is None:
            raise RequestError(404, NO_HIERARCHY)
        return hierarchy

    @Route("GET", "/consensus/regions", "viewer", "Global group status, as this agent sees it", _REGIONS, errors=(404,))
    async def regions(self, request: web.Request) -> web.StreamResponse:
        return json_response(self._hierarchy().status())

    @_region_command("/consensus/regions/add", "admin", "Add a region")
    @_region_command("/consensus/regions/remove", "admin", "Remove a region")
    @_region_command("/consensus/regions/retire", "admin", "Remove a region, and retire its document replicas once they stop")
    @_region_command("/consensus/regions/transfer", "admin", "Transfer global leadership to the given region, or to the best candidate")
    @_region_command(
        "/consensus/regions/recover",
        "admin",
        "Recreate the global group from this region's copy after permanently losing a majority of regions",
    )
    @_region_command(
        "/consensus/regions/join", "admin", "Leave a global group that has lost its majority and wait to be added to the recovered group"
    )
    async def change_region(self, request: web.Request) -> web.StreamResponse:
        hierarchy = self._hierarchy()
        action = request.path.rpartition("/")[2]
        region = await _name(request, bodies.RegionName)
        if not region and action in ("add", "remove", "retire"):
            raise RequestError(400, "region: expected a region's name")
        try:
            await self._change_region(hierarchy, action, region)
        except ApiError as error:
            raise RequestError(409, f"the global group is unavailable: {error.detail}; see `pilotfish consensus regions`") from None
        except hierarchy.admin_commands.Error as error:
            raise RequestError(409, str(error)) from None
        except TimeoutError:
            raise RequestError(
                504, "the leading region did not respond in time; check the outcome with `pilotfish consensus regions`"
            ) from None
        return json_response(bodies.RegionChangeAccepted(status="accepted", order=action, region=region))

    async def _change_region(self, hierarchy: Hierarchy, action: str, region: str) -> None:
        """The membership changes last, so that an interrupted command can be repeated."""
        from agent.consensus.hierarchy.admin_commands import not_a_member
        from agent.consensus.state.retired_regions import RetiredRegions

        commands = hierarchy.admin_commands
        retired = RetiredRegions(self.agent.require(GLOBAL_STATE))
        if action == "add":
            await retired.discard(region)
        if action != "retire":
            await commands.execute(action, region)
            return
        if region == hierarchy.region:
            raise RequestError(409, f"{region!r} is this agent's region: run the command in a region that stays")
        was_retired = region in await retired.names()
        await retired.add(region)
        try:
            await commands.execute("remove", region)
        except commands.Error as error:
            if str(error) == not_a_member(region) and (was_retired or region in self._known_regions()):
                return  # it has been removed before
            if not was_retired:
                await retired.discard(region)
            raise

    def _known_regions(self) -> set[str]:
        """The regions that gossip or the document store remembers. Any other name may be a typing error."""
        regions = self.agent.require(CLUSTER).regions
        documents = self.agent.get(DOCUMENTS)
        return {*regions.round_trips(), *regions.unreachable(), *(documents.regions if documents else ())}

    @Route("POST", "/consensus/snapshot", "operator", "Take a snapshot on this agent", _SNAPSHOT, errors=(404, 409, 504))
    async def snapshot(self, request: web.Request) -> web.StreamResponse:
        consensus = self._consensus()
        try:
            index = await consensus.admin_commands.snapshot()
        except consensus.admin_commands.Error as error:
            raise RequestError(409, str(error)) from None
        except TimeoutError:
            raise RequestError(504, "the snapshot is still being written") from None
        return json_response(bodies.SnapshotTaken(index=index))

    @Route("GET", "/consensus/mode", "viewer", "The active consensus mode, and when and why it was selected", _MODE, errors=(404,))
    async def mode(self, request: web.Request) -> web.StreamResponse:
        """Return the active protocol and the reason for it, plus the leader's recommendation in automatic mode."""
        consensus = self._consensus()
        found = consensus.modes.status()
        if found["rules"] is not None and not consensus.leads and found["mode"] != "byzantine":
            try:
                found["rules"] = msgspec.json.decode(await consensus.admin_commands.execute("rules", ""))
            except consensus.admin_commands.Error, TimeoutError, msgspec.MsgspecError:
                found["rules"] = None
        return json_response(found)

    @_command(
        "/consensus/mode",
        "admin",
        "Switch mode, or (auto) follow the configuration and rules; in a Byzantine epoch, call this on every voter",
        Named("ConsensusModeOrder", bodies.ModeChangeAccepted),
        body=Named("ConsensusModeWish", bodies.ModeChange),
    )
    async def set_mode(self, request: web.Request) -> web.StreamResponse:
        consensus = self._consensus()
        mode, pinned = await _mode(request)
        try:
            await consensus.admin_commands.execute("mode", mode, pinned=pinned)
        except consensus.admin_commands.Error as error:
            raise RequestError(409, str(error)) from None
        except TimeoutError:
            raise RequestError(504, "the group did not respond in time; check the outcome with `pilotfish consensus mode`") from None
        return json_response(
            bodies.ModeChangeAccepted(
                status="accepted", order="mode", mode=mode, pinned=pinned, approvals=consensus.modes.status()["approvals"]
            )
        )

    @Route("GET", "/consensus/limits", "viewer", "Limits of the replicated state", _LIMITS, errors=(404, 409, 504))
    @_command("/consensus/limits", "admin", "Set limits for the whole group", _LIMITS, body=_LIMITS)
    async def limits(self, request: web.Request) -> web.StreamResponse:
        """Return the replicated state's limits. A POST updates them first."""
        from agent.features.consensus import limits

        consensus = self._consensus()
        bounds = limits.parse(await request.read()) if request.method == "POST" else {}
        return json_response(await limits.update(consensus, bounds))


async def _name(request: web.Request, kind: type[bodies.AgentName | bodies.RegionName]) -> str:
    """Parse a body whose only field is a name. Raises RequestError."""
    (field,) = kind.__annotations__
    try:
        body = await read_json(request) if request.can_read_body else {}
    except ValueError:
        raise RequestError(400, "the body is not JSON") from None
    if not isinstance(body, dict) or not body.keys() <= {field} or not isinstance(body.get(field, ""), str):
        raise RequestError(400, f'the body: expected {{"{field}": "a name"}}')
    return str(body.get(field, ""))


async def _mode(request: web.Request) -> tuple[str, bool]:
    """Parse a body such as `{"mode": "fast", "pinned": true}`. Raises RequestError."""
    try:
        body = await read_json(request)
    except ValueError:
        raise RequestError(400, "the body is not JSON") from None
    if (
        not isinstance(body, dict)
        or not body.keys() <= bodies.ModeChange.__annotations__.keys()
        or not isinstance(body.get("pinned", False), bool)
    ):
        raise RequestError(400, 'the body: expected {"mode": one of them, "pinned": true or false}')
    mode, pinned = body.get("mode"), body.get("pinned", False)
    if mode not in MODE_SETTINGS:
        raise RequestError(400, f"mode: expected one of {', '.join(MODE_SETTINGS)}")
    if mode == "auto" and pinned:
        raise RequestError(400, "pinned: the mode auto cannot be pinned")
    return mode, pinned
