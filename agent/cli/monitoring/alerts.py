"""Alert definitions and their runbook entries: the source of `docs/operations/alerts.md` and the Prometheus rules."""

from dataclasses import dataclass
from typing import Final, Literal

from agent.cli.monitoring.budget import AGENTS, BURNS, FAILURES_MIN, SERVICE, WORKLOAD, Burn, error_burn_rate, latency_burn_rate

Severity = Literal["page", "ticket"]
REQUESTS: Final = '{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }}'
"""In a summary: the traffic that the label `service` stands for."""
_DOWN: Final = f"up{{{AGENTS}}} == 0"
_LAST_SEEN: Final = "topk by (job, instance, pod) (1, last_over_time(pilotfish_build_info[{1d}]))"
_TCP: Final = 'pilotfish_tcp_connections_total{service!="passthrough"}'
_TCP_FAILED: Final = 'pilotfish_tcp_connections_total{service!="passthrough",result="failed"}'


@dataclass(frozen=True, slots=True)
class Alert:
    """An alert rule.

    `expr` is PromQL, with durations that tests can shorten written as `{5m}`. `held` is its `for` duration. `means` and `do` are the
    runbook's explanation and steps.
    """

    name: str
    expr: str
    held: str
    severity: Severity
    summary: str
    means: str
    do: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AlertGroup:
    """Related alerts."""

    name: str
    title: str
    alerts: tuple[Alert, ...]


def _burn_alert(burn: Burn, budget: str, expr: str, symptom: str, do: tuple[str, ...]) -> Alert:
    """The alert for a service that uses up its "error" or "latency" budget too quickly."""
    hours_left = 30 / burn.factor * 24
    return Alert(
        f"Pilotfish{budget.capitalize()}BudgetBurn{burn.name}",
        expr,
        burn.held,
        burn.severity,
        f"{REQUESTS} are burning their {budget} budget at {burn.factor:g} times the sustainable rate",
        f"{symptom} At this rate the 30-day budget lasts {hours_left:.0f} hours.",
        do,
    )


def _unsuccessful(job: str) -> str:
    """Select the chart's CronJobs of a kind that are suspended, or have not succeeded since they were last due."""
    named = f'{{cronjob=~".*pilotfish.*-{job}(-.+)?"}}'
    due, succeeded, suspended = (
        f"max by (namespace, cronjob) (kube_cronjob_{metric}{named})"
        for metric in ("status_last_schedule_time", "status_last_successful_time", "spec_suspend")
    )
    return f"({due} unless {succeeded} >= {due}) or {suspended} == 1"


def _error_burn(burn: Burn) -> Alert:
    symptom = f"Too many requests fail for the availability objective over both {burn.long} and {burn.short}, and at least {FAILURES_MIN}."
    steps = (
        "The services dashboard shows whether they are 5xx, gRPC errors, broken streams or hangs, and which callers see them.",
        "Run `pilotfish status` on an agent of the workload to find the failing endpoints.",
        "Run `pilotfish why URL` to explain a failing request.",
        "Check `pilotfish rollout status`. Roll back a bad release with `pilotfish rollout rollback SERVICE`.",
    )
    return _burn_alert(burn, "error", error_burn_rate(burn), symptom, steps)


def _latency_burn(burn: Burn) -> Alert:
    symptom = (
        f"Too many responses begin later than the latency objective allows over both {burn.long} and {burn.short}, "
        f"and at least {FAILURES_MIN}."
    )
    steps = (
        "Run `pilotfish status` on an agent that calls the service to find the slow endpoints.",
        "Check `pilotfish scaling show` for missing capacity, and `pilotfish rollout status` for a recent release.",
    )
    return _burn_alert(burn, "latency", latency_burn_rate(burn), symptom, steps)


def chapters() -> tuple[AlertGroup, ...]:
    """Return all alert groups."""
    return (
        AlertGroup("slo", "Objectives", (*map(_error_burn, BURNS), *map(_latency_burn, BURNS), *_SLO)),
        AlertGroup("failures", "Failures", _FAILURES),
        AlertGroup("capacity", "Capacity", _CAPACITY),
        AlertGroup("documents", "Documents", _DOCUMENTS),
        AlertGroup("database", "PostgreSQL shards", _DATABASE),
        AlertGroup("network", "Network between regions", _NETWORK),
        AlertGroup("security", "Security", _SECURITY),
        AlertGroup("anomalies", "Anomalies", _ANOMALIES),
    )


_SLO: Final = (
    Alert(
        "PilotfishAvailabilityBelowObjective",
        f"pilotfish:availability:ratio_30d < pilotfish:availability:objective and pilotfish:failures:increase_30d >= {FAILURES_MIN}",
        "{1h}",
        "ticket",
        REQUESTS + " have an availability of {{ $value | humanizePercentage }} over up to 30 days, below the objective",
        "The error budget is exhausted, even if the service is healthy now. It covers as much of 30 days as Prometheus has kept.",
        ("Find the outages on the services dashboard.", "Consider postponing risky changes until the budget recovers."),
    ),
)
_FAILURES: Final = (
    Alert(
        "PilotfishAgentDown",
        # `up` has only the labels of the scrape configuration, so the workload comes from the agent's last scrape.
        f"({_DOWN}) * on (job, instance, pod) group_left (workload) {_LAST_SEEN} or on (job, instance) {_DOWN}",
        "{2m}",
        "page",
        "{{ $labels.instance }} is down",
        "Prometheus cannot scrape the agent or coordinator. The application's outbound requests may be failing.",
        (
            "Check that the process is running, and read the end of its log.",
            "`pilotfish fleet agents` shows whether it still reports to the coordinator.",
        ),
    ),
    Alert(
        "PilotfishNoHealthyEndpoint",
        f"sum by ({SERVICE}) (pilotfish_endpoints_available) == 0 "
        # A service without endpoints, such as an unresolvable name, lacks that series.
        f'or (sum by ({SERVICE}) (rate(pilotfish_local_responses_total{{flag="UH"}}[{{5m}}])) > 0 '
        f"unless on ({SERVICE}) pilotfish_endpoints_available)",
        "{1m}",
        "page",
        "No agent has a usable endpoint of {{ $labels.service }}",
        "On all agents of the workload, the service has no endpoints, or each is unhealthy, ejected or behind an open breaker. "
        "Uncached requests fail.",
        (
            "Check that the service is running, passes its health check and resolves in DNS.",
            "Run `pilotfish doctor` on an agent to diagnose each endpoint.",
        ),
    ),
    Alert(
        "PilotfishConnectionsFailing",
        f"sum by ({SERVICE}) (rate({_TCP_FAILED}[{{2m}}])) > 0.5 * sum by ({SERVICE}) (rate({_TCP}[{{2m}}]))",
        "{5m}",
        "page",
        "Most TCP connections to {{ $labels.service }} fail",
        "The destination refuses connections that are not HTTP, or is unreachable. `inbound` and `application` mean the workload itself.",
        ("The agent's `connection refused` log events name the destination and the reason.", "Check that the server is listening."),
    ),
    Alert(
        "PilotfishConfigurationRefused",
        "pilotfish_config_last_reload_successful == 0",
        "{5m}",
        "ticket",
        "Configuration reload failed on {{ $labels.instance }}",
        "The new file is invalid or requires a restart. The agent keeps its previous configuration.",
        ("`pilotfish check --config FILE` names every problem.", "`pilotfish status` shows the last reload error."),
    ),
    Alert(
        "PilotfishTierDown",
        f"max by ({WORKLOAD}, tier) (pilotfish_tier_available) == 0",
        "{1m}",
        "page",
        "Cache tier {{ $labels.tier }} is unreachable from all agents of the workload",
        "Redis is unavailable. Agents fall back to local and peer caches, so upstream load rises.",
        (
            "Run `pilotfish redis status` and `pilotfish redis check` against the tier.",
            "Watch the upstream's load: `tiers_down_max` bounds it.",
        ),
    ),
    Alert(
        "PilotfishAgentApart",
        "pilotfish_cluster_membership_problem == 1",
        "{5m}",
        "ticket",
        "{{ $labels.instance }} has a cluster membership problem",
        "The agent cannot join, finds no peers, cannot read its keys, has a duplicate name, or gets no gossip because UDP is blocked. "
        "It still serves requests, but may miss purges, and may lack the peer cache and consensus.",
        (
            "Run `pilotfish doctor` on the agent to find the cause.",
            "Check that network policies allow TCP and UDP port 7946, and that the agent has the cluster's key.",
        ),
    ),
    Alert(
        "PilotfishFlowsDropped",
        "increase(pilotfish_sidecar_flows_dropped_total[{30m}]) > 2",
        "{1m}",
        "ticket",
        "The network drops connections between {{ $labels.instance }} and other sidecars",
        "A NAT or firewall forgets open connections. The agents replace them, but the requests and WebSockets on them fail.",
        ("Check whether the nodes' connection tracking tables are full, and whether a NAT or firewall has restarted.",),
    ),
    Alert(
        "PilotfishTierNodeDown",
        f"max by ({WORKLOAD}, tier, node) (pilotfish_tier_breaker_state) > 0 "
        f"and on ({WORKLOAD}, tier) max by ({WORKLOAD}, tier) (pilotfish_tier_available) == 1",
        "{5m}",
        "ticket",
        "Redis node {{ $labels.node }} of {{ $labels.tier }} is unavailable",
        "Some agents cannot reach a Redis node, and no failover has occurred. Its keys are fetched from the upstream or not stored. "
        "Other keys are unaffected.",
        ("`pilotfish redis check` lists uncovered slots.", "Run `pilotfish doctor` on an agent to see the error."),
    ),
    Alert(
        "PilotfishGroupWithoutLeader",
        "max by (group) (pilotfish_consensus_has_leader) == 0",
        "{30s}",
        "page",
        "Consensus group {{ $labels.group }} has no leader",
        "The group has lost quorum. Writes, locks and leases wait or fail. Stale reads and proxying continue.",
        (
            "Run `pilotfish consensus members` to find the missing voters.",
            "Restart a majority. If their disks are lost, see docs/operations/consensus.md#recovering-from-quorum-loss.",
        ),
    ),
    Alert(
        "PilotfishAgentWithoutLeader",
        "pilotfish_consensus_has_leader == 0 and on (group) max by (group) (pilotfish_consensus_has_leader) == 1",
        "{1m}",
        "page",
        "{{ $labels.instance }} cannot reach the consensus leader",
        "The group works, but this agent's writes, locks and strong document requests fail.",
        ("Check that the `consensus.bind` port is open between this agent and the leader, which `pilotfish consensus members` names.",),
    ),
    Alert(
        "PilotfishGroupMemberImpaired",
        f"max by ({WORKLOAD}, group, member, problem) (pilotfish_consensus_member_impaired) == 1",
        "{5m}",
        "ticket",
        "Member {{ $labels.member }} of {{ $labels.group }} is {{ $labels.problem }}",
        "A voter is down or cannot write, or a follower cannot catch up with the leader. The next failure or restart may stop all writes: "
        "`pilotfish_consensus_voters_to_lose` says how many more the group survives.",
        (
            "Run `pilotfish doctor` on any agent of the group for the remedy.",
            "Restart no other voter while `pilotfish consensus status` says that the group cannot lose one.",
        ),
    ),
    Alert(
        "PilotfishStateNearlyFull",
        f"max by ({WORKLOAD}, group, limit) (pilotfish_consensus_store_nearly_full) == 1",
        "{5m}",
        "ticket",
        "The store of {{ $labels.group }} has nearly reached its limit on {{ $labels.limit }}",
        "At the limit, writes that need more fail with 507. Deletes keep working.",
        ("Delete keys, or raise the limit: see docs/guides/state.md#limits.",),
    ),
    Alert(
        "PilotfishReplicaOff",
        "pilotfish_consensus_disabled == 1 or pilotfish_consensus_writable == 0",
        "{1m}",
        "ticket",
        "Replica {{ $labels.instance }} of {{ $labels.group }} is out of service",
        "The replica's log is corrupt or its disk is full. The group continues with reduced fault tolerance.",
        (
            "The agent's log names the file, or the disk.",
            "Free disk space, or move the data directory aside and restart the agent so that it rejoins.",
        ),
    ),
    Alert(
        "PilotfishCoordinatorWithoutLeader",
        "max(pilotfish_coordinator_has_leader) == 0",
        "{1m}",
        "page",
        "The coordinator has no leader",
        "Shard placement, scaling and rollouts are paused. Agents keep their last state. Shards of failed owners are not reassigned.",
        ("Run `pilotfish fleet status` to check the replicas and their storage.",),
    ),
    Alert(
        "PilotfishAgentsWithoutCoordinator",
        "sum(pilotfish_control_connected == bool 0) > 0.2 * count(pilotfish_control_connected)",
        "{5m}",
        "ticket",
        "More than 20% of agents are disconnected from the coordinator",
        "These agents keep their last shard map and routes. Their load is missing from scaling decisions.",
        (
            "Check `pilotfish_control_refused_total` on an affected agent for key, certificate or version errors.",
            "Check that it can reach the `coordinator.agents` address.",
        ),
    ),
    Alert(
        "PilotfishPluginOff",
        "pilotfish_plugin_enabled == 0",
        "{1m}",
        "ticket",
        "Plugin {{ $labels.plugin }} is disabled on {{ $labels.instance }}",
        "The plugin raised exceptions, exceeded its time budget or returned invalid results too often.",
        ("`GET /plugins` shows its last fault.", "Fix the plugin, then restart the agent."),
    ),
    Alert(
        "PilotfishPodsRefused",
        'sum(increase(pilotfish_injector_reviews_total{{outcome=~"refused|admitted"}}[{30m}])) > 0',
        "{10m}",
        "ticket",
        "Pods have invalid Pilotfish annotations",
        "The injector rejects these pods or admits them without an agent, depending on `on_problem`.",
        ("Find the annotation in the ReplicaSet's events: `kubectl get events --all-namespaces | grep pilotfish`.",),
    ),
)
_CAPACITY: Final = (
    Alert(
        "PilotfishOverload",
        f'sum by ({SERVICE}) (rate(pilotfish_local_responses_total{{flag=~"UO|LS|CX"}}[{{5m}}])) > 1',
        "{5m}",
        "page",
        "Agents are shedding requests to {{ $labels.service }}",
        "The service cannot keep up, and has reached its request, connection or adaptive concurrency limit.",
        ("Add replicas (see `pilotfish scaling show`), or find out why the service is slow.", "Only then raise `limits`."),
    ),
    Alert(
        "PilotfishEventLoopLate",
        "min_over_time(pilotfish_loop_lag_seconds[{5m}]) > 0.05",
        "{5m}",
        "ticket",
        "Event loop lag on {{ $labels.instance }} exceeds 50 ms",
        "The agent is short of CPU: its limit is too low or the host is busy.",
        ("Compare the container's CPU usage with its limit. `pilotfish_cluster_throttled_share` shows throttling.",),
    ),
    Alert(
        "PilotfishMemoryOfObjectsFull",
        "pilotfish_object_used_bytes > 0.95 * pilotfish_object_size_bytes "
        "and on (instance) rate(pilotfish_object_evictions_total[{30m}]) > 10",
        "{30m}",
        "ticket",
        "The object cache on {{ $labels.instance }} is full and evicting",
        "The object cache is smaller than the working set, so more reads go to Redis.",
        ("Raise `objects.size`, or give a quota to the namespace that `pilotfish_object_evictions_total` names.",),
    ),
    Alert(
        "PilotfishWritesWait",
        "pilotfish_object_queued_oldest_seconds > 30",
        "{5m}",
        "ticket",
        "Writes to {{ $labels.tier }} are backing up on {{ $labels.instance }}",
        "Write-behind data is waiting for Redis, and is lost if the agent is killed.",
        ("Run `pilotfish redis check` against the tier.", "Do not restart these agents until their queues have drained."),
    ),
)
_NETWORK: Final = (
    Alert(
        "PilotfishTunnelWithoutPath",
        f"max by ({WORKLOAD}, instance, tunnel) (pilotfish_network_path) == 0",
        "{1m}",
        "page",
        "The tunnel {{ $labels.tunnel }} has no path to its region",
        "The direct link is down and no permitted relay reaches the region, so the tunnel refuses connections.",
        ("Run `pilotfish network` on the gateway.", "Check the remote gateway, the tunnel's `via` and the export's `regions`."),
    ),
    Alert(
        "PilotfishRegionLinkDown",
        "avg_over_time(pilotfish_network_link_up[{5m}]) < 0.9",
        "{5m}",
        "ticket",
        "The link from {{ $labels.instance }} to {{ $labels.peer_region }} is down or unstable",
        "Tunnels take a slower path through a relay, if they have one.",
        ("`pilotfish network` shows the paths in use.", "`peer_refused` in either gateway's log means mismatched credentials or names."),
    ),
    Alert(
        "PilotfishRegionLinkLossy",
        "avg_over_time(pilotfish_network_link_loss_ratio[{5m}]) > 0.05",
        "{10m}",
        "ticket",
        "The link to {{ $labels.peer_region }} loses {{ $value | humanizePercentage }} of its packets",
        "Each lost packet delays every traffic class on the link.",
        ("If the link is saturated, set its `bandwidth` to about 85% of its capacity.",),
    ),
    Alert(
        "PilotfishTunnelConnectionsFailing",
        "rate(pilotfish_network_failed_connections_total[{5m}]) > 0.1",
        "{10m}",
        "ticket",
        "Tunnelled connections are failing at {{ $labels.instance }}",
        "An export is missing, forbidden or unreachable, or a gateway is at its connection limit.",
        ("`pilotfish network` shows the latest reason.",),
    ),
)

_DOCUMENTS: Final = (
    Alert(
        "PilotfishDocumentsStale",
        f"max by ({WORKLOAD}, peer_region) (pilotfish_documents_staleness_seconds) > 30",
        "{5m}",
        "page",
        "Documents have not synced with {{ $labels.peer_region }} for {{ $value | humanizeDuration }}",
        "A replica is down, partitioned or far behind. Bounded requests fail and erasures stay pending.",
        ("`pilotfish documents status` names the replica.", "If it is gone for good, run `pilotfish documents retire ID`."),
    ),
    Alert(
        "PilotfishCellWithoutRoom",
        "max by (cell) (pilotfish_cell_capacity) > 0 unless max by (cell) (pilotfish_cell_users / pilotfish_cell_capacity) < 0.9",
        "{10m}",
        "ticket",
        "Cell {{ $labels.cell }} is nearly full, or does not respond",
        "New users go to other cells of its region. If none has room, a full cell takes them anyway.",
        ("`pilotfish cells status` shows each cell's headroom.", "Add a cell, or move users with `pilotfish cells move`."),
    ),
    Alert(
        "PilotfishDocumentsLagging",
        f"histogram_quantile(0.99, sum by ({WORKLOAD}, instance, le) "
        f"(rate(pilotfish_documents_replication_lag_seconds_bucket[{{5m}}]))) > 1",
        "{10m}",
        "ticket",
        "Document changes take {{ $value | humanizeDuration }} to reach {{ $labels.instance }}",
        "The link, disk or agent is overloaded, or the hosts' clocks differ.",
        ("Check time synchronization, then the agent's CPU and disk latency.",),
    ),
    Alert(
        "PilotfishDocumentsBacklog",
        f"max by ({WORKLOAD}, peer_region) (pilotfish_documents_backlog_changes) > 10000",
        "{10m}",
        "ticket",
        "{{ $labels.peer_region }} has not confirmed {{ $value | humanize }} document changes",
        "These writes may exist in only one region.",
        ("`pilotfish documents status` shows whether the replica is unreachable or slow.",),
    ),
    Alert(
        "PilotfishDocumentsStorageFailing",
        "rate(pilotfish_documents_storage_errors_total[{5m}]) > 0 or pilotfish_documents_storage_failing == 1",
        "{10m}",
        "page",
        "Document storage is failing on {{ $labels.instance }}",
        "The disk is full or hung, or PostgreSQL is unavailable. Writes are refused and replication pauses.",
        ("`pilotfish documents status` shows the error. The agent recovers without a restart.",),
    ),
    Alert(
        "PilotfishQdrantFailing",
        "rate(pilotfish_documents_qdrant_failures_total[{5m}]) > 0",
        "{10m}",
        "ticket",
        "{{ $labels.instance }} cannot use Qdrant",
        "Qdrant is down, slow or refuses the API key. Recall scans the memories instead, which takes more CPU. Erasures stay pending.",
        ("`pilotfish status` shows the error. The agent fills Qdrant again by itself.",),
    ),
    Alert(
        "PilotfishWebhookDelayed",
        "pilotfish_webhook_delay_seconds > 60",
        "{5m}",
        "ticket",
        "Webhook {{ $labels.webhook }} has not accepted a change for {{ $value | humanizeDuration }}",
        "The receiver is down, too slow, or refuses an event. Writes continue, and the agent retries until it succeeds.",
        ("The agent's `webhook_failed` log events show the status.", "Make the receiver answer 2xx to events that it wants to drop."),
    ),
    Alert(
        "PilotfishDocumentsUnowned",
        "pilotfish_documents_partitions_unowned > 0",
        "{5m}",
        "page",
        "{{ $labels.instance }} knows no owner for {{ $value }} document partitions",
        "No owner is running in this region, or this agent cannot reach one. Requests for those documents fail.",
        ("`pilotfish documents status` lists the owners.", "Check that the owners run, and that their documents port is reachable."),
    ),
    Alert(
        "PilotfishDocumentWritesLost",
        "increase(pilotfish_documents_lost_write_sessions_total[{1h}]) > 0",
        "{5m}",
        "ticket",
        "Clients of {{ $labels.instance }} have seen document writes that no replica holds any more",
        "A database failover, a restore or the retirement of a replica has lost acknowledged writes. The sessions continue without them.",
        ("The log event `documents_writes_lost` names the collections.", "A synchronous standby prevents losses in a failover."),
    ),
    Alert(
        "PilotfishDocumentsDiffer",
        f"max by ({WORKLOAD}) (pilotfish_documents_differing) > 0",
        "{5m}",
        "ticket",
        "{{ $value }} documents differ between replicas",
        "Replicas that have applied the same changes store different contents. Rows were lost, damaged or restored outside Pilotfish.",
        ("`pilotfish documents status` names the documents.", "Run `pilotfish documents repair` at the replica with the intact copy."),
    ),
    Alert(
        "PilotfishDocumentsConflicts",
        f"max by ({WORKLOAD}) (pilotfish_documents_conflicts) > 0",
        "{1h}",
        "ticket",
        "{{ $value }} documents have unresolved conflicts",
        "Fields hold concurrent values that neither the application nor a resolver has merged.",
        ("`pilotfish documents list COLLECTION --conflicts` shows them. Write the fields again, or configure a resolver.",),
    ),
)
_DATABASE: Final = (
    Alert(
        "PilotfishSqlShardUnavailable",
        'rate(pilotfish_database_errors_total{reason="unavailable"}[{5m}]) > 0',
        "{10m}",
        "page",
        "{{ $labels.instance }} cannot reach a SQL shard",
        "A shard's primary is down or frozen, or this router cannot reach it. Statements that need the shard fail.",
        ("`pilotfish status` names the shard and its address.", "Restart the primary, or stop it and promote its standby."),
    ),
    Alert(
        "PilotfishTransactionsHalfApplied",
        f"max by ({WORKLOAD}) (pilotfish_database_partial_transactions) > 0",
        "{1m}",
        "page",
        "{{ $value }} transactions are committed on only some of their shards",
        "A shard was failed over to an asynchronous replica, or restored, and has lost its part of these transactions.",
        (
            "`pilotfish database verify` lists their commit times, and the reference tables whose copies now differ.",
            "Correct the rows that were written at those times, then run `pilotfish database verify --repair --dismiss`.",
            "A synchronous standby prevents losses in a failover.",
        ),
    ),
)
_SECURITY: Final = (
    Alert(
        "PilotfishPeersRefused",
        f'sum by ({WORKLOAD}, instance) (rate(pilotfish_consensus_peers_refused_total{{reason=~"keys|tls|name"}}[{{5m}}])) > 0 '
        f'or sum by ({WORKLOAD}, instance) (rate(pilotfish_coordinator_stream_refused_total{{reason=~"keys|tls|name"}}[{{5m}}])) > 0',
        "{5m}",
        "ticket",
        "Peers are failing authentication on {{ $labels.instance }}",
        "Connections to an agent or coordinator use a wrong key or certificate. A rotation is incomplete, or the peer is unauthorized.",
        ("Find the source addresses in the agent's log.", "Check for expired certificates and keys missing from a keyring."),
    ),
    Alert(
        "PilotfishWrongTokens",
        'sum(rate(pilotfish_coordinator_refused_total{{reason=~"token|rate"}}[{5m}])) > 0.1',
        "{5m}",
        "ticket",
        "The coordinator is repeatedly rejecting tokens",
        "A client is using an old token or guessing tokens.",
        ("`pilotfish fleet events` and the coordinator's log name the address.", "Rotate any tokens that may have leaked."),
    ),
    Alert(
        "PilotfishAccessDenied",
        f"sum by ({WORKLOAD}, instance) (rate(pilotfish_access_denials_total[{{5m}}])) > 0",
        "{10m}",
        "ticket",
        "{{ $labels.instance }} keeps denying API requests",
        "A caller lacks a grant, uses an expired token, or is guessing tokens.",
        ("The agent's `audit` log events name the caller, address and route.", "Add the grant, or find out who runs the caller."),
    ),
    Alert(
        "PilotfishIdentityDenied",
        f'sum by ({WORKLOAD}, instance, reason) (rate(pilotfish_identity_denials_total{{reason=~"plaintext|rule"}}[{{5m}}])) > 0',
        "{10m}",
        "ticket",
        "{{ $labels.instance }} keeps denying inbound traffic: {{ $labels.reason }}",
        "A client without a sidecar calls a strict pod (`plaintext`), or a workload calls a pod that does not allow it (`rule`).",
        (
            "Find the caller in the log event `access denied`.",
            "If it is legitimate, give it a sidecar, or add it to `pilotfish.io/allow-callers`.",
        ),
    ),
    Alert(
        "PilotfishBackupTooOld",
        _unsuccessful("backup"),
        "{1h}",
        "ticket",
        "The backup of {{ $labels.cronjob }} is over an hour late",
        "The CronJob is failing, stuck or suspended. It also fails if the store is damaged or has not caught up. "
        "This alert needs kube-state-metrics.",
        ("Read the log of its latest Job.", "If the Job's pod is pending, check that its node can attach the backups' claim."),
    ),
    Alert(
        "PilotfishErasureListTooOld",
        _unsuccessful("erasures"),
        "{30m}",
        "ticket",
        "The list of erasures of {{ $labels.cronjob }} is over half an hour late",
        "If every replica were lost now, a restore would undo the latest erasures and key revocations. "
        "This alert needs kube-state-metrics.",
        ("Read the log of the CronJob's latest Job.", "`pilotfish backup erasures` updates the list by hand."),
    ),
    Alert(
        "PilotfishAuditRecordsDropped",
        "increase(pilotfish_audit_records_dropped_total[{30m}]) > 0",
        "{1m}",
        "ticket",
        "{{ $labels.instance }} is losing audit records",
        "The destination in `access.audit` is down or too slow, and the agent's queue is full. Requests are still served.",
        ("The log event `audit_delivery_failed` shows the error.", "If there is none, record fewer `requests`."),
    ),
    Alert(
        "PilotfishMalformedRequests",
        f"sum by ({WORKLOAD}, instance) (rate(pilotfish_protocol_errors_total[{{5m}}])) > 5",
        "{10m}",
        "ticket",
        "{{ $labels.instance }} is receiving many malformed requests",
        "The cause may be a broken client, a scanner or request smuggling. The agent returns 400 and closes the connection.",
        ("Search the access log for the flag DPE to identify the client.",),
    ),
    Alert(
        "PilotfishInjectorCertificateExpires",
        "min(pilotfish_injector_certificate_expiry_seconds) - time() < 14 * 86400",
        "{1h}",
        "ticket",
        "The injector's certificate expires in less than two weeks",
        "Renewal was due a month before expiry. Once the certificate expires, new pods are rejected or start without an agent.",
        ("Look at the last job of the CronJob `…-certificate`, or at cert-manager's Certificate.",),
    ),
    Alert(
        "PilotfishCertificateRenewalFails",
        f'sum by ({WORKLOAD}, instance) (increase(pilotfish_identity_renewals_total{{result="failed"}}[{{5m}}])) > 0',
        "{15m}",
        "page",
        "{{ $labels.instance }} cannot renew its workload certificate",
        "Once the certificate expires, by default 16 hours after the first failure, the pod turns unready and its mTLS connections fail.",
        ("`pilotfish status --json` shows the error under `identity`.", "Check the injector's pods, and that port 15444 reaches them."),
    ),
    Alert(
        "PilotfishCertificateExpires",
        "pilotfish_identity_expiry_timestamp_seconds - time() < clamp_max(0.1 * pilotfish_identity_lifetime_seconds, 7 * 86400)",
        "{1m}",
        "page",
        "The workload certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}",
        "The certificate has not been replaced, and less than a tenth of its lifetime is left. "
        "Once it expires, the pod turns unready and its mTLS connections fail.",
        ("`pilotfish status --json` shows any renewal error under `identity`.", "If the certificate is a file, check what renews it."),
    ),
    Alert(
        "PilotfishCertificateAuthorityExpires",
        "min(pilotfish_injector_issuer_expiry_timestamp_seconds) - time() < 7 * 86400",
        "{1h}",
        "page",
        "The CA that signs workload certificates expires in less than a week",
        "No workload certificate outlives it, so all mTLS traffic stops then.",
        ("Renew the Secret named in `mtls.caSecret`.", "Look for `certificate authority not refreshed` in the injector's log."),
    ),
    Alert(
        "PilotfishDiscoveryUnavailable",
        "pilotfish_discovery_connected == 0 or pilotfish_injector_discovery_synced == 0",
        "{5m}",
        "ticket",
        "Service discovery is out of date on {{ $labels.instance }}",
        "Agents use their last known policies and identities, and leave balancing to kube-proxy.",
        (
            "Check the injector's pods, and look for `watch interrupted` in their log.",
            "If `pilotfish_injector_discovery_refusals_total` grows, add replicas or raise their memory limit.",
        ),
    ),
    Alert(
        "PilotfishPlaintextFallback",
        f"sum by ({WORKLOAD}, instance) (increase(pilotfish_discovery_plaintext_fallbacks_total[{{15m}}])) > 0",
        "{1m}",
        "ticket",
        "{{ $labels.instance }} connected without mTLS during a discovery outage",
        "A peer did not complete the mTLS handshake, and discovery could not confirm that it has no sidecar.",
        ("The agent logs each address as `connecting without mTLS`. Check that it is meant to be outside the mesh.",),
    ),
)
_ANOMALIES: Final = (
    Alert(
        "PilotfishFailurePredicted",
        "pilotfish_predicted_failure_seconds < 900",
        "{1m}",
        "page",
        "{{ $labels.signal }} of {{ $labels.instance }} will reach its limit in {{ $value | humanizeDuration }}",
        "A resource of the application is growing steadily toward its limit.",
        ("`pilotfish insights predictions` shows the evidence.", "Restart the instance, raise the limit or add replicas."),
    ),
    Alert(
        "PilotfishIncidentOpen",
        "max by (cause) (pilotfish_incidents_open) > 0",
        "{2m}",
        "ticket",
        "An incident is open, probably caused by {{ $labels.cause }}",
        "The latency, errors or traffic of one or more related services are anomalous.",
        ("`pilotfish insights incidents` ranks the causes and lists recent changes.",),
    ),
    Alert(
        "PilotfishBottleneck",
        'max(pilotfish_recommendations{kind="bottleneck"}) > 0',
        "{30m}",
        "ticket",
        "A service is a bottleneck",
        "A recommendation has named a bottleneck for half an hour. Caching and sizing advice raises no alert.",
        ("`pilotfish insights advice` shows the evidence and the configuration to apply.",),
    ),
    Alert(
        "PilotfishRetryStorm",
        f"max by ({SERVICE}) (pilotfish_retries_suspended) > 0",
        "{2m}",
        "ticket",
        "Retries to {{ $labels.service }} are suspended",
        "Most requests failed despite retries. Agents resume retrying once most requests succeed.",
        ("`pilotfish insights incidents` shows where the errors begin.",),
    ),
    Alert(
        "PilotfishRecoveryFailed",
        'increase(pilotfish_recoveries_total{phase="failed"}[{30m}]) > 0',
        "{1m}",
        "page",
        "An instance was not replaced in time",
        "The service may be one replica short, and its recoveries are stopped for an hour.",
        ("`pilotfish insights recoveries` names the instance and the reason.",),
    ),
    Alert(
        "PilotfishTrafficUnusual",
        "pilotfish:requests:rate5m > 2 * max_over_time(pilotfish:requests:rate5m[{1d}] offset {30m}) + 5",
        "{10m}",
        "ticket",
        REQUESTS + " have risen to {{ $value | humanize }} a second",
        "Traffic is more than twice the last day's peak. Look for a runaway client or a release.",
        ("The services dashboard shows when the change began.",),
    ),
    Alert(
        "PilotfishLatencyUnusual",
        "pilotfish:latency:p99_5m > 3 * avg_over_time(pilotfish:latency:p99_5m[{1h}] offset {30m}) + 0.05 "
        f'and on ({SERVICE}) pilotfish:first_byte:rate5m{{le="+Inf"}} > 0.5',
        "{10m}",
        "ticket",
        REQUESTS + " are far slower than in the last hour: p99 {{ $value | humanizeDuration }}",
        "The p99 time to the first byte is more than three times its baseline.",
        ("Run `pilotfish status` to see which endpoints are slow.", "Check `pilotfish rollout status` for a recent release."),
    ),
    Alert(
        "PilotfishHitRatioFell",
        "pilotfish:cache:hit_ratio_5m < 0.5 * avg_over_time(pilotfish:cache:hit_ratio_5m[{1h}] offset {30m}) "
        "and pilotfish:requests:rate5m > 10",
        "{10m}",
        "ticket",
        "The cache hit ratio of {{ $labels.service }} is below half its baseline",
        "Likely causes are a purge, changed response headers or changed cache keys. The extra misses go to the upstream.",
        ("`pilotfish why URL` explains why a response is not cached.", "Watch the upstream's load."),
    ),
)
