"""OpenAPI description of the `/consensus` routes."""

from typing import Any, Final

from agent.consensus.hierarchy.status import GlobalStatus
from agent.consensus.status import MemberStatus, ModeStatus
from agent.core.schema import array, operation, ref, request_schema, response_schemas
from agent.core.units import Count
from agent.features.consensus import bodies

COMPONENTS: Final = {
    **response_schemas(
        Consensus=bodies.ConsensusStatus,
        ConsensusMember=MemberStatus,
        ConsensusOrder=bodies.MemberChangeAccepted,
        ConsensusRegions=GlobalStatus,
        ConsensusRegionOrder=bodies.RegionChangeAccepted,
        ConsensusMode=ModeStatus,
        ConsensusModeOrder=bodies.ModeChangeAccepted,
        ConsensusSnapshot=bodies.SnapshotTaken,
        ConsensusLimits=dict[str, Count],
    ),
    "ConsensusMembers": array(ref("ConsensusMember")),
    "ConsensusWish": request_schema(bodies.AgentName),
    "ConsensusRegion": request_schema(bodies.RegionName),
    "ConsensusModeWish": request_schema(bodies.ModeChange),
}
_ORDER: Final = {200: "ConsensusOrder", 400: "Error", 404: "Error", 409: "Error", 504: "Error"}
_REGION_ORDER: Final = {200: "ConsensusRegionOrder", 400: "Error", 404: "Error", 409: "Error", 504: "Error"}
PATHS: Final[dict[str, dict[str, dict[str, Any]]]] = {
    "/consensus": {"get": operation("Consensus group status, as this agent sees it", {200: "Consensus", 404: "Error"})},
    "/consensus/members": {"get": operation("List members and eligible agents", {200: "ConsensusMembers", 404: "Error"})},
    "/consensus/add": {"post": operation("Make an agent a voter", _ORDER, body="ConsensusWish")},
    "/consensus/remove": {"post": operation("Remove a member", _ORDER, body="ConsensusWish")},
    "/consensus/transfer": {
        "post": operation("Transfer leadership to the given voter, or to the best candidate", _ORDER, body="ConsensusWish")
    },
    "/consensus/regions": {"get": operation("Global group status, as this agent sees it", {200: "ConsensusRegions", 404: "Error"})},
    "/consensus/regions/add": {"post": operation("Add a region", _REGION_ORDER, body="ConsensusRegion")},
    "/consensus/regions/remove": {"post": operation("Remove a region", _REGION_ORDER, body="ConsensusRegion")},
    "/consensus/regions/retire": {
        "post": operation("Remove a region, and retire its document replicas once they stop", _REGION_ORDER, body="ConsensusRegion")
    },
    "/consensus/regions/transfer": {
        "post": operation("Transfer global leadership to the given region, or to the best candidate", _REGION_ORDER, body="ConsensusRegion")
    },
    "/consensus/regions/recover": {
        "post": operation(
            "Recreate the global group from this region's copy after permanently losing a majority of regions",
            _REGION_ORDER,
            body="ConsensusRegion",
        )
    },
    "/consensus/regions/join": {
        "post": operation(
            "Leave a global group that has lost its majority and wait to be added to the recovered group",
            _REGION_ORDER,
            body="ConsensusRegion",
        )
    },
    "/consensus/mode": {
        "get": operation("The active consensus mode, and when and why it was selected", {200: "ConsensusMode", 404: "Error"}),
        "post": operation(
            "Switch mode, or (auto) follow the configuration and rules; in a Byzantine epoch, call this on every voter",
            {200: "ConsensusModeOrder", 400: "Error", 404: "Error", 409: "Error", 504: "Error"},
            body="ConsensusModeWish",
        ),
    },
    "/consensus/limits": {
        "get": operation("Limits of the replicated state", {200: "ConsensusLimits", 404: "Error", 409: "Error", 504: "Error"}),
        "post": operation(
            "Set limits for the whole group",
            {200: "ConsensusLimits", 400: "Error", 404: "Error", 409: "Error", 504: "Error"},
            body="ConsensusLimits",
        ),
    },
    "/consensus/snapshot": {
        "post": operation("Take a snapshot on this agent", {200: "ConsensusSnapshot", 404: "Error", 409: "Error", 504: "Error"})
    },
}
