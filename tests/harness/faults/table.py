"""The fault table: each dependency, crossed with each kind of fault that applies to it."""

from dataclasses import replace
from functools import partial

from tests.harness.faults import consensus, coordinator, dns, documents, live, mesh, qdrant, redis, sql
from tests.harness.faults.cell import Cell, Report
from tests.harness.faults.consensus import FixedLeader, Voters
from tests.harness.faults.coordinator import Shards, ShardsWithKeys
from tests.harness.faults.dns import Names
from tests.harness.faults.documents import DatabaseWithStandby, Documents, LocalDisks, SharedDatabase, TwoRegions
from tests.harness.faults.live import LiveUpdates
from tests.harness.faults.mesh import ShortLivedSidecars, Sidecars
from tests.harness.faults.qdrant import Personas
from tests.harness.faults.redis import OneServer, WithSentinels
from tests.harness.faults.sql import SqlShards, SqlShardsWithStandby
from tests.harness.faults.turns import Turns

SLOW = "slow"
HUNG = "hung"
PARTIAL = "partly reachable"
EMPTY = "back empty"
ROTATED = "credential rotated"

cell = partial(Cell, "PostgreSQL")
POSTGRESQL = (
    cell(SLOW, "Round trips take 50 ms", SharedDatabase, documents.slow),
    cell(SLOW, "Round trips take 1 s for one owner", SharedDatabase, documents.slow_for_one_owner),
    cell(HUNG, "One owner's connections hang", SharedDatabase, documents.hung_connections),
    cell(HUNG, "The primary freezes, and its standby is promoted", DatabaseWithStandby, documents.hung_primary),
    cell(
        HUNG,
        "One of two servers hangs",
        SharedDatabase,
        documents.hung_second_server,
        cut_off=r".* (causal|bounded)",
        cause=r"documents\.postgres\[1\]",
        report=Report("eu-2", r"documents\.postgres\[1\]", "PilotfishDocumentsStorageFailing"),
    ),
    cell(
        HUNG,
        "Every server hangs",
        SharedDatabase,
        documents.hung_for_all,
        cut_off=".",
        cause="PostgreSQL|postgres|database",
        report=Report("eu-2", "PostgreSQL|postgres", "PilotfishDocumentsStorageFailing"),
    ),
    cell(PARTIAL, "One owner is refused", SharedDatabase, documents.refuses_one_owner),
    cell(PARTIAL, "One owner gets no replies", SharedDatabase, documents.silent_to_one_owner),
    cell(PARTIAL, "One owner is refused by one of two servers", SharedDatabase, documents.second_server_refuses_one_owner),
    cell(EMPTY, "A region's database is recreated", TwoRegions, documents.empty_database, hold_s=20),
    cell(ROTATED, "The password changes, and connections are reset", SharedDatabase, documents.password_rotated),
    cell(
        HUNG,
        "One of two SQL shards freezes",
        SqlShards,
        sql.hung_shard,
        cut_off="router b",
        cause='shard "b"',
        report=Report("router", 'shard "b"', "PilotfishSqlShardUnavailable"),
    ),
    cell(HUNG, "A SQL shard's primary freezes, and its standby is promoted", SqlShardsWithStandby, sql.hung_shard_primary),
    cell(ROTATED, "The SQL shards' password changes, and connections are reset", SqlShards, sql.shard_password_rotated),
)

cell = partial(Cell, "Redis")
TIER_DOWN = {"cause": "l2", "report": Report("a", "l2: .*(timeout|gone)", "PilotfishTierDown")}
REDIS = (
    cell(SLOW, "Round trips take 500 ms", OneServer, redis.slow, cut_off=". conditional", **TIER_DOWN),
    cell(HUNG, "The only server hangs", OneServer, redis.hung, cut_off=". conditional", **TIER_DOWN),
    cell(HUNG, "The primary freezes, and Sentinel replaces it after 5 s", WithSentinels, redis.hung_primary),
    cell(
        PARTIAL,
        "One agent is refused",
        OneServer,
        redis.refuses_one_agent,
        cut_off="a conditional",
        cause="l2",
        report=Report("a", "l2: .*gone", "PilotfishTierNodeDown"),
    ),
    cell(EMPTY, "The server restarts", OneServer, redis.empty),
    cell(ROTATED, "The password changes 1 s before its file", OneServer, redis.password_rotated),
)

cell = partial(Cell, "Qdrant")
QDRANT_DOWN = Report("eu", "Qdrant", "PilotfishQdrantFailing")
QDRANT = (
    cell(SLOW, "Round trips take 500 ms", Personas, qdrant.slow),
    cell(HUNG, "The server hangs", Personas, qdrant.hung, report=QDRANT_DOWN),
    cell(PARTIAL, "One agent is refused", Personas, qdrant.refuses_one_agent),
    cell(EMPTY, "The server loses its collections", Personas, qdrant.empty),
    cell(ROTATED, "The API key is revoked", Personas, qdrant.key_revoked, report=QDRANT_DOWN),
)

cell = partial(Cell, "Peer")
PEER = (
    cell(SLOW, "A document owner stutters", SharedDatabase, documents.slow_owner),
    cell(SLOW, "One of two sidecars stutters", Sidecars, mesh.slow_sidecar),
    cell(HUNG, "A document owner freezes", SharedDatabase, documents.hung_owner, cut_off="eu-2 "),
    cell(HUNG, "One of two sidecars freezes", Sidecars, mesh.hung_sidecar),
    cell(HUNG, "The open flows between sidecars are dropped", Sidecars, mesh.flows_dropped),
    cell(PARTIAL, "A client agent cannot reach one document owner", SharedDatabase, documents.owner_cut_from_client),
    cell(PARTIAL, "An agent with watches and rooms cannot reach one owner", LiveUpdates, live.owner_cut_from_watcher, hold_s=20),
    cell(PARTIAL, "Two document owners cannot reach each other", SharedDatabase, documents.owners_cut_from_each_other),
    cell(PARTIAL, "The caller cannot reach one of two sidecars", Sidecars, mesh.sidecar_cut_from_caller),
    cell(EMPTY, "A document owner is killed and restarted", SharedDatabase, documents.owner_restarted, cut_off="eu-2 "),
    cell(ROTATED, "The cluster's key is replaced", Voters, consensus.key_rotated),
)

cell = partial(Cell, "Consensus")
CONSENSUS = (
    cell(SLOW, "The leader stutters", Voters, consensus.slow_leader),
    cell(HUNG, "The leader freezes", Voters, consensus.hung_leader, cut_off="a"),
    cell(
        HUNG,
        "Two of three voters freeze",
        Voters,
        consensus.hung_majority,
        cut_off=".",
        cause="leader",
        frozen=("a", "b"),
        report=Report("c", "no leader", "PilotfishGroupWithoutLeader"),
    ),
    cell(PARTIAL, "One follower cannot reach the leader", FixedLeader, consensus.leader_cut_from_one, hold_s=20),
    cell(
        PARTIAL,
        "The leader reaches nobody",
        Voters,
        consensus.leader_cut_from_all,
        cut_off="a",
        cause="leader",
        report=Report("a", "no leader", "PilotfishAgentWithoutLeader"),
    ),
    cell(EMPTY, "The leader restarts without its log", Voters, consensus.empty_leader, cut_off="a"),
)

cell = partial(Cell, "Coordinator")
NO_COORDINATOR = Report("a", "coordinator", "PilotfishAgentsWithoutCoordinator")
COORDINATOR = (
    cell(SLOW, "The leader stutters", Shards, coordinator.slow_leader),
    cell(HUNG, "The leader freezes", Shards, coordinator.hung_leader),
    cell(
        HUNG,
        "Every replica freezes",
        Shards,
        coordinator.hung_for_all,
        cut_off=".",
        cause="coordinator",
        report=NO_COORDINATOR,
    ),
    cell(HUNG, "The open flows to the leader are dropped", Shards, coordinator.flows_dropped),
    cell(PARTIAL, "One shard owner reaches no replica", Shards, coordinator.cut_from_one_owner),
    cell(
        EMPTY,
        "Every replica is lost, and restarts without its data",
        Shards,
        coordinator.empty,
        cut_off=".",
        cause="coordinator",
        report=NO_COORDINATOR,
    ),
    cell(ROTATED, "The key that agents connect with is replaced", ShardsWithKeys, coordinator.key_rotated),
)

cell = partial(Cell, "Injector")
DISCOVERY_DOWN = Report("web", "discovery", "PilotfishDiscoveryUnavailable")
INJECTOR = (
    cell(SLOW, "It stutters", Sidecars, mesh.slow),
    cell(HUNG, "It freezes", Sidecars, mesh.hung, report=DISCOVERY_DOWN, hold_s=35),
    cell(PARTIAL, "The caller cannot reach it", Sidecars, mesh.cut_from_caller),
    cell(EMPTY, "It restarts with a new certificate", Sidecars, mesh.restarted),
    cell(ROTATED, "Its CA is replaced, with certificates that last 30 s", ShortLivedSidecars, mesh.ca_rotated),
)

cell = partial(Cell, "DNS", hold_s=20)
DNS = (
    cell(SLOW, "Answers take 3 s", Names, dns.slow),
    cell(HUNG, "No answers", Names, dns.hung),
    cell(EMPTY, "Every answer is SERVFAIL", Names, dns.empty),
)

cell = partial(Cell, "Disk")
DISK = (
    cell(SLOW, "The consensus leader's syncs take 300 ms", Voters, consensus.slow_leader_log),
    cell(SLOW, "A SQLite replica's syncs take 300 ms", LocalDisks, documents.slow_replica),
    cell(HUNG, "The consensus leader's syncs hang", Voters, consensus.hung_leader_log),
    cell(
        HUNG,
        "A SQLite replica's syncs hang",
        LocalDisks,
        documents.hung_replica,
        cut_off="eu-2 |.* (bounded|strong)",  # a strong write needs a second replica
        cause="disk|eu-2|second replica",
        report=Report("eu-2", "disk", "PilotfishDocumentsStorageFailing"),
    ),
    cell(EMPTY, "A SQLite replica restarts without its file", LocalDisks, documents.empty_replica, cut_off="eu-2 "),
)

cell = partial(Cell, "Turn")
TURN = (
    cell(SLOW, "Round trips to PostgreSQL take 50 ms", Turns, documents.slow),
    cell(HUNG, "An owner of chats freezes", Turns, documents.hung_owner),
    cell(HUNG, "Every PostgreSQL server hangs", Turns, documents.hung_for_all, cut_off=".", cause="reason=(storage_unavailable|timeout)"),
    cell(PARTIAL, "PostgreSQL refuses one owner of chats", Turns, documents.refuses_one_owner),
    cell(EMPTY, "An owner of chats is killed and restarted", Turns, documents.owner_restarted),
)

TABLE = (*POSTGRESQL, *REDIS, *QDRANT, *PEER, *CONSENSUS, *COORDINATOR, *INJECTOR, *DNS, *DISK, *TURN)
UNDER_STRICT_MTLS = tuple(replace(one, strict_mtls=True) for one in TABLE if issubclass(one.deployment, Documents | Personas))
"""The rows of documents and chat again. Those of `Sidecars` always have strict mTLS."""
OF_DOCUMENTS = tuple(one for one in TABLE if issubclass(one.deployment, Documents))
BESIDE_RELEASE = tuple(replace(one, beside_release=True) for one in OF_DOCUMENTS)
"""Only `loadtest.faults` runs these, because they need the release installed."""
CELLS = {one.name: one for one in (*TABLE, *UNDER_STRICT_MTLS, *BESIDE_RELEASE)}
