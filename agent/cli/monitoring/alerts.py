"""Alert definitions and their runbook entries: the source of `docs/operations/alerts.md` and the Prometheus rules."""

from dataclasses import dataclass
from typing import Final, Literal

from agent.cli.monitoring.budget import BURNS, FAILURES_MIN, Objective, burn_rate

Severity = Literal["page", "ticket"]


@dataclass(frozen=True, slots=True)
class Alert:
    """`expr`: PromQL, in which `{5m}` is a time that tests make shorter. `held`: how long it must be true. `means` and `do` are for the
    runbook."""

    name: str
    expr: str
    held: str
    severity: Severity
    summary: str
    means: str
    do: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Chapter:
    """Alerts of a kind."""

    name: str
    title: str
    alerts: tuple[Alert, ...]


def _burns(objective: Objective) -> tuple[Alert, ...]:
    found = []
    for burn in BURNS:
        percent = f"{objective.good * 100:g} %"
        found.append(
            Alert(
                f"PilotfishErrorBudgetBurn{burn.name}",
                burn_rate(burn, objective),
                burn.held,
                burn.severity,
                "{{ $labels.service }} uses up its error budget " + f"{burn.factor:g} times as fast as it may",
                f"More requests fail than an objective of {percent} leaves room for, over {burn.long} and still over {burn.short}, "
                f"and at least {FAILURES_MIN} did. At this pace the budget of 30 days is gone in {30 / burn.factor * 24:.0f} hours.",
                (
                    "`pilotfish status` on an agent with the service: which outcomes, which endpoints.",
                    "`pilotfish why URL` for one of the requests says why it is answered as it is.",
                    "A new version? `pilotfish rollout status`, and `pilotfish rollout back SERVICE`.",
                ),
            )
        )
    return tuple(found)


def chapters(objective: Objective) -> tuple[Chapter, ...]:
    """All of them."""
    return (
        Chapter("slo", "Objectives", (*_burns(objective), *_SLO)),
        Chapter("failures", "Failures", _FAILURES),
        Chapter("capacity", "Capacity", _CAPACITY),
        Chapter("documents", "Documents", _DOCUMENTS),
        Chapter("security", "Security", _SECURITY),
        Chapter("anomalies", "Anomalies", _ANOMALIES),
    )


_SLO: Final = (
    Alert(
        "PilotfishAvailabilityBelowObjective",
        "pilotfish:availability:ratio_30d < on() group_left() pilotfish:objective",
        "{1h}",
        "ticket",
        "{{ $labels.service }} answered {{ $value | humanizePercentage }} of its requests in 30 days, less than agreed",
        "The availability of the last 30 days is below the objective: what was promised is broken, whatever the state is now.",
        ("Find the days that did it in the dashboard of services.", "Decide what waits until the budget is there again."),
    ),
)
_FAILURES: Final = (
    Alert(
        "PilotfishAgentDown",
        'up{{job=~".*pilotfish.*"}} == 0',
        "{2m}",
        "page",
        "{{ $labels.instance }} does not answer",
        "Prometheus cannot reach the agent (or a coordinator). Its application may be without a way out.",
        ("Does the process run, and what are the last lines of its log?", "`pilotfish fleet agents` says whether a coordinator hears it."),
    ),
    Alert(
        "PilotfishNoHealthyEndpoint",
        # Where hardly any is healthy all are used, until requests fail: those that are not count as gone here.
        "sum by (service) (pilotfish_endpoint_usable * pilotfish_endpoint_healthy) == 0 "
        # Without any endpoint there is no series of one: a name that does not resolve.
        'or (sum by (service) (rate(pilotfish_local_responses_total{{flag="UH"}}[{5m}])) > 0 '
        "unless on (service) pilotfish_endpoint_usable)",
        "{1m}",
        "page",
        "No agent has a usable endpoint of {{ $labels.service }}",
        "Every endpoint is unhealthy, ejected or behind an open breaker, as all agents see it, or there is none at all: requests fail "
        "unless the cache has them.",
        (
            "Look at the service itself first: is it up, does its health check pass, does its name resolve?",
            "`pilotfish doctor` beside an agent names each endpoint's trouble.",
        ),
    ),
    Alert(
        "PilotfishConfigurationRefused",
        "pilotfish_config_last_reload_successful == 0",
        "{5m}",
        "ticket",
        "{{ $labels.instance }} goes on with its old configuration",
        "The file changed and could not be taken: it is invalid, or changes what needs a restart.",
        ("`pilotfish check --config FILE` names every problem.", "`pilotfish status` says what the last reload met."),
    ),
    Alert(
        "PilotfishTierDown",
        "max by (tier) (pilotfish_tier_available) == 0",
        "{1m}",
        "page",
        "No agent reaches {{ $labels.tier }}",
        "Redis behind the agents answers nobody. Agents go on with their own memory and their peers, and the upstream gets more requests.",
        ("`pilotfish redis status` and `check` against its nodes.", "Watch the upstream's load: `tiers_down_max` bounds it."),
    ),
    Alert(
        "PilotfishAgentApart",
        "pilotfish_cluster_trouble == 1",
        "{5m}",
        "ticket",
        "{{ $labels.instance }} is no member as the others are",
        "Nobody lets it in, nobody is found, its keys cannot be read, or another has its name. It serves requests on its own: without the "
        "others' cache, and without what they agree on.",
        (
            "`pilotfish doctor` on that agent says which it is.",
            "Do its network's policies let 7946 through, TCP and UDP? Does it have the others' key?",
        ),
    ),
    Alert(
        "PilotfishTierNodeDown",
        "max by (tier, node) (pilotfish_tier_breaker_state) > 0 and on (tier) max by (tier) (pilotfish_tier_available) == 1",
        "{5m}",
        "ticket",
        "{{ $labels.node }} of {{ $labels.tier }} does not answer",
        "A Redis server behind the agents is away for some of them, and nothing took its place. The keys that are on it alone are asked of "
        "the upstream, or not kept; the others are as they were.",
        ("`pilotfish redis check` says which slots have no server.", "`pilotfish doctor` on an agent says what it meets there."),
    ),
    Alert(
        "PilotfishGroupWithoutLeader",
        "max by (group) (pilotfish_consensus_has_leader) == 0",
        "{30s}",
        "page",
        "The group {{ $labels.group }} decides nothing",
        "No majority of its voters is there: writes, locks and leases wait or fail. Stale reads and the proxy go on.",
        (
            "`pilotfish consensus members`: who is missing?",
            "Restart a majority. If their disks are lost, see docs/operations/consensus.md#recovering-from-quorum-loss.",
        ),
    ),
    Alert(
        "PilotfishReplicaOff",
        "pilotfish_consensus_off == 1 or pilotfish_consensus_writable == 0",
        "{1m}",
        "ticket",
        "{{ $labels.instance }} takes no part in {{ $labels.group }}",
        "Its log is damaged, or its disk is full. The others go on; one less may fail.",
        ("The agent's log names the file, or the disk.", "Make space, or move the folder away and start it: it joins anew."),
    ),
    Alert(
        "PilotfishCoordinatorWithoutLeader",
        "max(pilotfish_coordinator_has_leader) == 0",
        "{1m}",
        "page",
        "No coordinator leads",
        "Nothing is placed, scaled or rolled out. Agents go on with what they know; shards of silent owners wait.",
        ("`pilotfish fleet status`: do replicas run, does their storage answer?",),
    ),
    Alert(
        "PilotfishAgentsWithoutCoordinator",
        "sum(pilotfish_control_connected == bool 0) > 0.2 * count(pilotfish_control_connected)",
        "{5m}",
        "ticket",
        "More than a fifth of the agents hear no coordinator",
        "They keep their last shard map and routes, and are not scaled by what they report.",
        ("`pilotfish_control_refused_total` on such an agent: keys, certificates, version?", "Can it reach `coordinator.agents`?"),
    ),
    Alert(
        "PilotfishPluginOff",
        "pilotfish_plugin_enabled == 0",
        "{1m}",
        "ticket",
        "{{ $labels.plugin }} is switched off on {{ $labels.instance }}",
        "It raised, was slow or answered nonsense too often.",
        ("`GET /plugins` has its last fault.", "Mend it, then restart the agent."),
    ),
    Alert(
        "PilotfishPodsRefused",
        'sum(increase(pilotfish_injector_reviews_total{{outcome=~"refused|admitted"}}[{30m}])) > 0',
        "{10m}",
        "ticket",
        "Pods ask for an agent in a way that cannot be followed",
        "An annotation is wrong. Such pods are not made, or made without an agent, as the injector is configured.",
        ("The events of their ReplicaSets name it: `kubectl get events --all-namespaces | grep pilotfish`.",),
    ),
)
_CAPACITY: Final = (
    Alert(
        "PilotfishOverload",
        'sum by (service) (rate(pilotfish_local_responses_total{{flag=~"UO|LS|CX"}}[{5m}])) > 1',
        "{5m}",
        "page",
        "Agents turn requests of {{ $labels.service }} away",
        "A bound is reached: requests under way, connections, or what the adaptive limit allows. The service is slower than it is asked.",
        ("More replicas (`pilotfish scaling show`), or find what made it slow.", "Only then raise `limits`."),
    ),
    Alert(
        "PilotfishEventLoopLate",
        "min_over_time(pilotfish_loop_lag_seconds[{5m}]) > 0.05",
        "{5m}",
        "ticket",
        "{{ $labels.instance }} is 50 ms late with everything",
        "The agent gets too little processor: a limit that is too low, or a busy machine.",
        ("Compare its container's limit with its use; `pilotfish_cluster_throttled_share` tells of throttling.",),
    ),
    Alert(
        "PilotfishMemoryOfObjectsFull",
        "rate(pilotfish_object_evictions_total[{30m}]) > 10 "
        "and on (instance) pilotfish_object_used_bytes > 0.95 * pilotfish_object_size_bytes",
        "{30m}",
        "ticket",
        "{{ $labels.instance }} throws objects of {{ $labels.namespace }} away for want of room",
        "The agent's memory for objects is too small for what is asked for: more reads go to Redis.",
        ("Raise `objects.size`, or give the namespace a quota.",),
    ),
    Alert(
        "PilotfishWritesWait",
        "pilotfish_object_queued_oldest_seconds > 30",
        "{5m}",
        "ticket",
        "{{ $labels.instance }} holds writes that {{ $labels.tier }} does not take",
        "What was written behind waits for Redis; an agent that is killed now loses it.",
        ("`pilotfish redis check` for the tier's nodes.", "Do not restart these agents before it is gone."),
    ),
)
_DOCUMENTS: Final = (
    Alert(
        "PilotfishDocumentsStale",
        "max by (peer_region) (pilotfish_documents_staleness_seconds) > 30",
        "{5m}",
        "page",
        "Documents have not synced with {{ $labels.peer_region }} for {{ $value | humanizeDuration }}",
        "A replica is down, partitioned or far behind. Bounded requests fail and erasures stay pending.",
        ("`pilotfish documents status` names the replica.", "If it is gone for good, run `pilotfish documents retire ID`."),
    ),
    Alert(
        "PilotfishDocumentsLagging",
        "histogram_quantile(0.99, sum by (instance, le) (rate(pilotfish_documents_replication_lag_seconds_bucket[{5m}]))) > 1",
        "{10m}",
        "ticket",
        "Document changes take {{ $value | humanizeDuration }} to reach {{ $labels.instance }}",
        "The link, disk or agent is overloaded, or the hosts' clocks differ.",
        ("Check time synchronization, then the agent's CPU and disk latency.",),
    ),
    Alert(
        "PilotfishDocumentsBacklog",
        "max by (peer_region) (pilotfish_documents_backlog_changes) > 10000",
        "{10m}",
        "ticket",
        "{{ $labels.peer_region }} has not confirmed {{ $value | humanize }} document changes",
        "These writes may exist in only one region.",
        ("`pilotfish documents status` shows whether the replica is unreachable or slow.",),
    ),
    Alert(
        "PilotfishDocumentsStorageFailing",
        "rate(pilotfish_documents_storage_errors_total[{5m}]) > 0",
        "{10m}",
        "page",
        "Document storage is failing on {{ $labels.instance }}",
        "The disk is full or PostgreSQL is unavailable. Writes are refused and replication pauses.",
        ("`pilotfish documents status` shows the error. The agent recovers without a restart.",),
    ),
    Alert(
        "PilotfishDocumentsConflicts",
        "max(pilotfish_documents_conflicts) > 0",
        "{1h}",
        "ticket",
        "{{ $value }} documents have unresolved conflicts",
        "Fields hold concurrent values that neither the application nor a resolver has merged.",
        ("`pilotfish documents list COLLECTION --conflicts` shows them. Write the fields again, or configure a resolver.",),
    ),
)
_SECURITY: Final = (
    Alert(
        "PilotfishPeersRefused",
        'sum by (instance) (rate(pilotfish_consensus_peers_refused_total{{reason=~"keys|tls|name"}}[{5m}])) > 0 '
        'or sum by (instance) (rate(pilotfish_coordinator_stream_refused_total{{reason=~"keys|tls|name"}}[{5m}])) > 0',
        "{5m}",
        "ticket",
        "Somebody who cannot prove who they are speaks to {{ $labels.instance }}",
        "Connections between agents, or to the coordinator, fail at keys or certificates: a rotation that is half done, or a stranger.",
        ("The agent's log names the source of each.", "Did certificates expire? Is a key missing from a ring?"),
    ),
    Alert(
        "PilotfishWrongTokens",
        'sum(rate(pilotfish_coordinator_refused_total{{reason=~"token|rate"}}[{5m}])) > 0.1',
        "{5m}",
        "ticket",
        "The coordinator refuses tokens again and again",
        "An old token is still in use, or somebody guesses.",
        ("`pilotfish fleet events` and the coordinator's log name the address.", "Change the tokens where they may be known."),
    ),
    Alert(
        "PilotfishMalformedRequests",
        "sum by (instance) (rate(pilotfish_protocol_errors_total[{5m}])) > 5",
        "{10m}",
        "ticket",
        "{{ $labels.instance }} gets many requests that are no HTTP",
        "A client that is broken, a scanner, or an attempt at smuggling requests. The agent answers 400 and closes.",
        ("The access log has the reason flag DPE and the client.",),
    ),
    Alert(
        "PilotfishInjectorCertificateExpires",
        "min(pilotfish_injector_certificate_expiry_seconds) - time() < 14 * 86400",
        "{1h}",
        "ticket",
        "The injector's certificate ends in less than two weeks",
        "It should have been renewed a month before its end. After it, the API server does not believe the injector: pods get no agent, or "
        "are not made.",
        ("Look at the last job of the CronJob `…-certificate`, or at cert-manager's Certificate.",),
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
        "PilotfishRetryStorm",
        "max by (service) (pilotfish_retries_suspended) > 0",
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
        "abs(pilotfish:requests:rate5m - avg_over_time(pilotfish:requests:rate5m[{1h}] offset {30m})) "
        "> 5 * stddev_over_time(pilotfish:requests:rate5m[{1h}] offset {30m}) "
        "+ 0.3 * avg_over_time(pilotfish:requests:rate5m[{1h}] offset {30m}) + 5",
        "{10m}",
        "ticket",
        "{{ $labels.service }} gets {{ $value | humanize }} requests a second more or fewer than usual",
        "The traffic is far from that of the last hour: a client that went wild or is gone, or a release.",
        ("The dashboard of services shows since when.",),
    ),
    Alert(
        "PilotfishLatencyUnusual",
        "pilotfish:latency:p99_5m > 3 * avg_over_time(pilotfish:latency:p99_5m[{1h}] offset {30m}) + 0.05",
        "{10m}",
        "ticket",
        "{{ $labels.service }} is far slower than in the last hour: p99 {{ $value | humanizeDuration }}",
        "The slowest requests take three times what they took.",
        ("`pilotfish status`: one endpoint, or all?", "`pilotfish rollout status`: a new version?"),
    ),
    Alert(
        "PilotfishHitRatioFell",
        "pilotfish:cache:hit_ratio_5m < 0.5 * avg_over_time(pilotfish:cache:hit_ratio_5m[{1h}] offset {30m}) "
        "and on (service) pilotfish:requests:rate5m > 10",
        "{10m}",
        "ticket",
        "The caches answer half of what they usually do of {{ $labels.service }}",
        "A purge, a new version with other headers, or keys that changed. The upstream gets the difference.",
        ("`pilotfish why URL` says why a response is not stored.", "Watch the upstream's load."),
    ),
)
