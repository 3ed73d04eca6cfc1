"""OpenAPI description of the `/consensus` routes."""

from typing import Any, Final

from agent.core.schema import COUNT, FLAG, NUMBER, TEXT, Schema, array, fields, mapping, one_of, operation, or_null

ROLES: Final = ("absent", "learner", "voter", "leader", "client")
_MEMBER: Final = fields(
    name=TEXT,
    id=COUNT,
    role=one_of(*ROLES),
    becomes=one_of("", "voter", "none"),
    zone=TEXT,
    region=TEXT,
    priority=COUNT,
    alive=FLAG,
    address=TEXT,
    durable=FLAG,
    match=or_null(COUNT),
)
MODES: Final = ("ordered", "fast", "byzantine")
_CONSENT: Final = fields(mode=one_of(*MODES), pinned=FLAG, voters=COUNT, needed=COUNT)
_PEER: Final = fields(connected=FLAG, outgoing=FLAG, incoming=FLAG, waiting_bytes=COUNT, identity=TEXT)
_REGION: Final = fields(
    region=TEXT, member=COUNT, role=one_of("leader", "voter", "learner", "absent"), seen=FLAG, connected=FLAG, match=or_null(COUNT)
)
_GLOBAL: Final = fields(
    group=TEXT,
    group_id=TEXT,
    region=TEXT,
    member=COUNT,
    role=one_of("leader", "voter", "learner", "absent"),
    state=one_of("off", "client", "founding", "joining", "member", "removed"),
    ready=FLAG,
    reason=TEXT,
    acts=TEXT,
    leader=COUNT,
    leader_region=TEXT,
    term=COUNT,
    commit=COUNT,
    applied=COUNT,
    lag=COUNT,
    fresh_s=or_null(NUMBER),
    without_s=NUMBER,
    revision=COUNT,
    machine_time_ms=COUNT,
    under_way=COUNT,
    address=TEXT,
    regions=array(_REGION),
    peers=mapping(_PEER),
)

COMPONENTS: Final[dict[str, Schema]] = {
    "Consensus": fields(
        name=TEXT,
        group=TEXT,
        group_id=TEXT,
        member=COUNT,
        state=one_of("off", "client", "founding", "joining", "member"),
        ready=FLAG,
        reason=TEXT,
        role=one_of(*ROLES),
        leader=COUNT,
        leader_name=TEXT,
        term=COUNT,
        mode=TEXT,
        epoch=COUNT,
        durable=FLAG,
        writable=FLAG,
        commit=COUNT,
        applied=COUNT,
        machine_time_ms=COUNT,
        revision=COUNT,
        fresh_s=or_null(NUMBER),
        log_bytes=COUNT,
        snapshot_index=COUNT,
        snapshot_bytes=COUNT,
        under_way=COUNT,
        last_change=TEXT,
        groups_seen=COUNT,
        members=array(_MEMBER),
        peers=mapping(_PEER),
        **{"global": or_null(_GLOBAL)},
    ),
    "ConsensusRegions": _GLOBAL,
    "ConsensusRegion": fields(region_=TEXT),
    "ConsensusRegionOrder": fields(status=one_of("accepted"), order=TEXT, region=TEXT),
    "ConsensusMode": fields(
        mode=one_of("", *MODES),
        epoch=COUNT,
        since_index=COUNT,
        since_s=COUNT,
        why=TEXT,
        pinned=FLAG,
        configured=one_of(*MODES, "auto"),
        switching=FLAG,
        blank=FLAG,
        refused=TEXT,
        keys=mapping(FLAG),
        consent=or_null(_CONSENT),
        suspicions=mapping(COUNT),
        election_ms=COUNT,
        rules=or_null(
            fields(
                advice=or_null(fields(mode=one_of(*MODES), election_ms=COUNT, gain=NUMBER, due=FLAG)),
                wish=one_of("", *MODES),
                why=TEXT,
                windows=COUNT,
                figures=fields(voters=COUNT, commands_s=NUMBER, conflicts=NUMBER, rtt_s=NUMBER, loss=NUMBER, wrong=COUNT),
            )
        ),
    ),
    "ConsensusModeWish": fields(mode=one_of(*MODES, "auto"), pinned=FLAG),
    "ConsensusModeOrder": fields(
        status=one_of("accepted"), order=TEXT, mode=one_of(*MODES, "auto"), pinned=FLAG, consent=or_null(_CONSENT)
    ),
    "ConsensusMembers": array(_MEMBER),
    "ConsensusWish": fields(agent_=TEXT),
    "ConsensusOrder": fields(status=one_of("accepted"), order=TEXT, agent=TEXT),
    "ConsensusSnapshot": fields(index=COUNT),
    "ConsensusLimits": mapping(COUNT),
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
