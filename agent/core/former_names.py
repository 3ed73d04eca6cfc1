"""Public names of earlier releases, and the plain ones that replace them. The agent exports both."""

from copy import deepcopy
from typing import Any, Final

_METRICS: Final = {
    "cache_beyond_bytes": "remote_cache_received_bytes",
    "cache_beyond_cap_waits": "remote_cache_upstream_waits",
    "cache_beyond_down": "remote_cache_unavailable",
    "cache_beyond_faults": "remote_cache_internal_errors",
    "cache_beyond_purges_waiting": "remote_cache_purges_queued",
    "cache_beyond_seconds": "remote_cache_lookup_seconds",
    "cache_beyond_unreadable": "remote_cache_malformed",
    "cache_beyond_void": "remote_cache_invalidated",
    "cache_beyond_writes": "remote_cache_writes",
    "cache_beyond_writes_dropped": "remote_cache_writes_dropped",
    "cache_beyond_writes_waiting": "remote_cache_writes_queued",
    "cluster_trouble": "cluster_membership_problem",
    "consensus_off": "consensus_disabled",
    "consensus_proposals_again": "consensus_proposal_retries",
    "consensus_under_way": "consensus_commands_in_flight",
    "consensus_wrong_messages": "consensus_malformed_messages",
    "coordinator_leads": "coordinator_is_leader",
    "coordinator_misread": "coordinator_invalid_report_sections",
    "coordinator_sent_elsewhere": "coordinator_agents_redirected",
    "global_acted": "global_representative_changes",
    "global_acts": "global_is_representative",
    "global_fresh_seconds": "global_staleness_seconds",
    "global_handed_on": "global_messages_relayed",
    "global_kept": "global_persist_commands",
    "global_kept_again": "global_persist_retries",
    "global_leads": "global_is_leader",
    "global_marks": "global_noop_commands",
    "global_proposals_again": "global_proposal_retries",
    "global_under_way": "global_commands_in_flight",
    "mesh_advice_taken": "mesh_endpoints_suspected",
    "object_doubted": "object_marked_for_revalidation",
    "object_fills_void": "object_fills_discarded",
    "object_guards": "object_tracking_connections",
    "object_guards_flushed": "object_tracking_flushes",
    "object_guards_lost": "object_tracking_connections_lost",
    "object_guards_refused": "object_tracking_connections_refused",
    "object_guards_trusted": "object_tracking_connections_healthy",
    "object_leases_voided": "object_leases_cancelled",
    "object_region_carried_out": "object_region_invalidations_applied",
    "object_region_said_late": "object_region_invalidations_delayed",
    "object_waits_over": "object_waits_failed",
    "peer_cache_answers": "peer_cache_responses",
    "peer_cache_asks": "peer_cache_requests",
    "prefetch_guesses": "prefetch_predictions",
    "prefetch_under_way": "prefetch_in_flight",
    "shards_cut": "shards_requests_aborted",
    "warm_things": "warm_entries",
}
METRICS: Final = {f"pilotfish_{new}": f"pilotfish_{old}" for old, new in _METRICS.items()}
"""The former name, by the current one."""

LOG_EVENTS: Final = {
    "application_exited": "alone",
    "remote_cache_error": "beyond_fault",
    "cluster_gossip_refused": "cluster_fact_refused",
    "cluster_leave_unconfirmed": "cluster_leave_unheard",
    "cluster_membership_problem": "cluster_trouble",
    "consensus_group_name_in_use": "consensus_group_taken",
    "consensus_log_missing": "consensus_log_gone",
    "consensus_disabled": "consensus_off",
    "control_document_not_saved": "documents_not_kept",
    "global_became_representative": "global_acts",
    "global_bootstrapping": "global_founding",
    "wal_created": "wal_made",
    "cache_warming_error": "warm_fault",
}
"""The former name, by the current one."""

_GLOBAL: Final = {"acts": "is_representative", "fresh_s": "staleness_s", "without_s": "leaderless_s", "under_way": "in_flight"}
_MODE: Final = {
    "why": "reason",
    "rules.why": "reason",
    "rules.wish": "recommendation",
    "rules.figures": "metrics",
    "consent": "approvals",
}
ADMIN_FIELDS: Final = {
    "/why": {"steps.retries_under_way": "retries_in_flight"},
    "/clusters": {"retries_under_way": "retries_in_flight"},
    "/cache/purge": {"of": "expected_acks", "regions.*.of": "expected_acks"},
    "/load": {"taken": "accepted"},
    "/status": {"coherence.guards": "tracking", "tiers.trouble": "problem", "tiers.nodes.why": "reason"},
    "/cluster": {"self.trouble": "problem"},
    "/cluster/mesh": {
        "self.trouble": "problem",
        "services.retries_under_way": "retries_in_flight",
        "services.endpoints.peers_say": "peer_reports",
    },
    "/cluster/health": {"trouble": "problem", "withheld": "failing_announcements", "unwell": "unhealthy_members"},
    "/cluster/keys": {"of": "expected_acks", "regions.*.of": "expected_acks", "keys.sealing": "encrypting_members"},
    "/cluster/holders": {"told_by": "reporting_members"},
    "/cluster/cache": {"warm.things": "entries"},
    "/consensus": {
        "fresh_s": "staleness_s",
        "under_way": "in_flight",
        "members.becomes": "pending_role",
        **{f"global.{old}": new for old, new in _GLOBAL.items()},
    },
    "/consensus/members": {"becomes": "pending_role"},
    "/consensus/regions": _GLOBAL,
    "/consensus/mode": _MODE,
    "/prefetch": {"*.guesses": "predictions", "*.under_way": "in_flight"},
}
"""By route: the path of a former field, and the name that is added beside it. `*` is any key, and arrays need no step."""

_SCALING: Final = {
    "told": "pending_replicas",
    "trouble": "problem",
    "load_ahead": "predicted_load",
    "carried": "replica_capacity",
    "lost_hour": "preemptions_per_hour",
}
_ROLLOUT: Final = {
    "evidence.suffices": "threshold",
    "unreached": "unreachable",
    "history.what": "action",
    "history.why": "reason",
    "history.who": "actor",
}
_MOVES: Final = {"why": "reason", "moves.why": "reason"}
SHARD_POLICY: Final = {"deadly_hosts": "quarantine_crashes", "deadly_window": "quarantine_window"}
COORDINATOR_FIELDS: Final = {
    "/healthz": {"leads": "is_leader"},
    "/v1/status": {"leads": "is_leader", "store.trouble": "problem"},
    "/v1/overview": {"agents.why": "reason", "services.short": "agents_missing_endpoints"},
    "/v1/shards": {"buried": "removed"},
    "/v1/shard-owners/{agent}": {"buried": "removed"},
    "/v1/shards/{set}": {"members.knows": "map_version", **{f"plans.plan.{old}": new for old, new in _MOVES.items()}},
    "/v1/shards/{set}/policy": SHARD_POLICY,
    **dict.fromkeys(("/v1/shards/{set}/move", "/v1/shards/{set}/plan"), _MOVES),
    **dict.fromkeys(("/v1/scaling", "/v1/scaling/{service}", "/v1/scaling/{service}/wake"), _SCALING),
    **dict.fromkeys(("/v1/rollouts", "/v1/rollouts/{service}", "/v1/rollouts/{service}/{action}"), _ROLLOUT),
    **dict.fromkeys(("/v1/restart", "/v1/restart/{action}"), {"of": "total", "away": "restarting", "why": "reason"}),  # noqa: RUF024
}
Fields = dict[str, dict[str, str]]


def add_plain_fields(value: Any, renamed: dict[str, str]) -> None:
    """Copy each former field of a response to its plain name."""
    for path, new in renamed.items():
        *parents, old = path.split(".")
        level = _objects([value])
        for step in parents:
            level = _objects([child for item in level for key, child in item.items() if step in (key, "*")])
        for item in level:
            if old in item:
                item[new] = item[old]


def _objects(values: list[Any]) -> list[dict[str, Any]]:
    return [item for value in values for item in (value if isinstance(value, list) else [value]) if isinstance(item, dict)]


def with_plain_fields(document: dict[str, Any], fields: Fields) -> dict[str, Any]:
    """A copy of an OpenAPI document that also has the plain names."""
    document = deepcopy(document)

    def objects(schema: dict[str, Any]) -> list[dict[str, Any]]:
        if "$ref" in schema:
            return objects(document["components"]["schemas"][schema["$ref"].rpartition("/")[2]])
        inner = [schema["items"]] if "items" in schema else schema.get("anyOf", schema.get("oneOf"))
        return [schema] if inner is None else [found for option in inner for found in objects(option)]

    for route, renamed in fields.items():
        responses = [response for operation in document["paths"].get(route, {}).values() for response in operation["responses"].values()]
        bodies = [body["schema"] for response in responses if (body := response.get("content", {}).get("application/json"))]
        for path, new in renamed.items():
            *parents, old = path.split(".")
            level = [found for body in bodies for found in objects(body)]
            for step in parents:
                children = (one.get("additionalProperties") if step == "*" else one.get("properties", {}).get(step) for one in level)
                level = [found for child in children if isinstance(child, dict) for found in objects(child)]
            for properties in (one["properties"] for one in level if old in one.get("properties", {})):
                properties[new] = properties[old]
    return document
