groups:
- name: pilotfish-recorded
  rules:
  - record: pilotfish:objective
    expr: vector(0.999)
  - record: pilotfish:requests:rate5m
    expr: sum by (service) (rate(pilotfish_request_duration_seconds_count[5m]))
  - record: pilotfish:latency:p50_5m
    expr: histogram_quantile(0.5, sum by (service, le) (rate(pilotfish_request_duration_seconds_bucket[5m]))) >= 0
  - record: pilotfish:latency:p99_5m
    expr: histogram_quantile(0.99, sum by (service, le) (rate(pilotfish_request_duration_seconds_bucket[5m]))) >= 0
  - record: pilotfish:cache:hit_ratio_5m
    expr: sum by (service) (rate(pilotfish_request_duration_seconds_count{outcome=~"hit|stale|revalidated|shared"}[5m])) / (sum by (service) (rate(pilotfish_request_duration_seconds_count{outcome=~"hit|stale|revalidated|shared|miss"}[5m])) > 0)
  - record: pilotfish:errors:ratio_5m
    expr: (sum by (service) (rate(pilotfish_request_duration_seconds_count{code="5xx"}[5m])) or 0 * sum by (service) (rate(pilotfish_request_duration_seconds_count[5m]))) / (sum by (service) (rate(pilotfish_request_duration_seconds_count[5m])) > 0)
  - record: pilotfish:errors:ratio_30m
    expr: (sum by (service) (rate(pilotfish_request_duration_seconds_count{code="5xx"}[30m])) or 0 * sum by (service) (rate(pilotfish_request_duration_seconds_count[30m]))) / (sum by (service) (rate(pilotfish_request_duration_seconds_count[30m])) > 0)
  - record: pilotfish:errors:ratio_1h
    expr: (sum by (service) (rate(pilotfish_request_duration_seconds_count{code="5xx"}[1h])) or 0 * sum by (service) (rate(pilotfish_request_duration_seconds_count[1h]))) / (sum by (service) (rate(pilotfish_request_duration_seconds_count[1h])) > 0)
  - record: pilotfish:errors:ratio_6h
    expr: (sum by (service) (rate(pilotfish_request_duration_seconds_count{code="5xx"}[6h])) or 0 * sum by (service) (rate(pilotfish_request_duration_seconds_count[6h]))) / (sum by (service) (rate(pilotfish_request_duration_seconds_count[6h])) > 0)
  - record: pilotfish:errors:ratio_3d
    expr: (sum by (service) (rate(pilotfish_request_duration_seconds_count{code="5xx"}[3d])) or 0 * sum by (service) (rate(pilotfish_request_duration_seconds_count[3d]))) / (sum by (service) (rate(pilotfish_request_duration_seconds_count[3d])) > 0)
  - record: pilotfish:availability:ratio_30d
    expr: 1 - avg_over_time(pilotfish:errors:ratio_1h[30d])
- name: pilotfish-slo
  rules:
  - alert: PilotfishErrorBudgetBurnFast
    expr: pilotfish:errors:ratio_1h > 0.0144 and pilotfish:errors:ratio_5m > 0.0144 and sum by (service) (increase(pilotfish_request_duration_seconds_count{code="5xx"}[1h])) >= 10
    for: 2m
    labels:
      severity: page
    annotations:
      summary: '{{ $labels.service }} uses up its error budget 14.4 times as fast as it may'
      description: 'More requests fail than an objective of 99.9 % leaves room for, over 1h and still over 5m, and at least 10 did. At this pace the budget of 30 days is gone in 50 hours. `pilotfish status` on an agent with the service: which outcomes, which endpoints.'
  - alert: PilotfishErrorBudgetBurnSteady
    expr: pilotfish:errors:ratio_6h > 0.006 and pilotfish:errors:ratio_30m > 0.006 and sum by (service) (increase(pilotfish_request_duration_seconds_count{code="5xx"}[6h])) >= 10
    for: 15m
    labels:
      severity: page
    annotations:
      summary: '{{ $labels.service }} uses up its error budget 6 times as fast as it may'
      description: 'More requests fail than an objective of 99.9 % leaves room for, over 6h and still over 30m, and at least 10 did. At this pace the budget of 30 days is gone in 120 hours. `pilotfish status` on an agent with the service: which outcomes, which endpoints.'
  - alert: PilotfishErrorBudgetBurnSlow
    expr: pilotfish:errors:ratio_3d > 0.001 and pilotfish:errors:ratio_6h > 0.001 and sum by (service) (increase(pilotfish_request_duration_seconds_count{code="5xx"}[3d])) >= 10
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.service }} uses up its error budget 1 times as fast as it may'
      description: 'More requests fail than an objective of 99.9 % leaves room for, over 3d and still over 6h, and at least 10 did. At this pace the budget of 30 days is gone in 720 hours. `pilotfish status` on an agent with the service: which outcomes, which endpoints.'
  - alert: PilotfishAvailabilityBelowObjective
    expr: pilotfish:availability:ratio_30d < on() group_left() pilotfish:objective
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.service }} answered {{ $value | humanizePercentage }} of its requests in 30 days, less than agreed'
      description: 'The availability of the last 30 days is below the objective: what was promised is broken, whatever the state is now. Find the days that did it in the dashboard of services.'
- name: pilotfish-failures
  rules:
  - alert: PilotfishAgentDown
    expr: up{job=~".*pilotfish.*"} == 0
    for: 2m
    labels:
      severity: page
    annotations:
      summary: '{{ $labels.instance }} does not answer'
      description: Prometheus cannot reach the agent (or a coordinator). Its application may be without a way out. Does the process run, and what are the last lines of its log?
  - alert: PilotfishNoHealthyEndpoint
    expr: sum by (service) (pilotfish_endpoint_usable * pilotfish_endpoint_healthy) == 0 or (sum by (service) (rate(pilotfish_local_responses_total{flag="UH"}[5m])) > 0 unless on (service) pilotfish_endpoint_usable)
    for: 1m
    labels:
      severity: page
    annotations:
      summary: No agent has a usable endpoint of {{ $labels.service }}
      description: 'Every endpoint is unhealthy, ejected or behind an open breaker, as all agents see it, or there is none at all: requests fail unless the cache has them. Look at the service itself first: is it up, does its health check pass, does its name resolve?'
  - alert: PilotfishConfigurationRefused
    expr: pilotfish_config_last_reload_successful == 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} goes on with its old configuration'
      description: 'The file changed and could not be taken: it is invalid, or changes what needs a restart. `pilotfish check --config FILE` names every problem.'
  - alert: PilotfishTierDown
    expr: max by (tier) (pilotfish_tier_available) == 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: No agent reaches {{ $labels.tier }}
      description: Redis behind the agents answers nobody. Agents go on with their own memory and their peers, and the upstream gets more requests. `pilotfish redis status` and `check` against its nodes.
  - alert: PilotfishAgentApart
    expr: pilotfish_cluster_trouble == 1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} is no member as the others are'
      description: 'Nobody lets it in, nobody is found, its keys cannot be read, or another has its name. It serves requests on its own: without the others'' cache, and without what they agree on. `pilotfish doctor` on that agent says which it is.'
  - alert: PilotfishTierNodeDown
    expr: max by (tier, node) (pilotfish_tier_breaker_state) > 0 and on (tier) max by (tier) (pilotfish_tier_available) == 1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.node }} of {{ $labels.tier }} does not answer'
      description: A Redis server behind the agents is away for some of them, and nothing took its place. The keys that are on it alone are asked of the upstream, or not kept; the others are as they were. `pilotfish redis check` says which slots have no server.
  - alert: PilotfishGroupWithoutLeader
    expr: max by (group) (pilotfish_consensus_has_leader) == 0
    for: 30s
    labels:
      severity: page
    annotations:
      summary: The group {{ $labels.group }} decides nothing
      description: 'No majority of its voters is there: writes, locks and leases wait or fail. Stale reads and the proxy go on. `pilotfish consensus members`: who is missing?'
  - alert: PilotfishReplicaOff
    expr: pilotfish_consensus_off == 1 or pilotfish_consensus_writable == 0
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} takes no part in {{ $labels.group }}'
      description: Its log is damaged, or its disk is full. The others go on; one less may fail. The agent's log names the file, or the disk.
  - alert: PilotfishCoordinatorWithoutLeader
    expr: max(pilotfish_coordinator_has_leader) == 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: No coordinator leads
      description: 'Nothing is placed, scaled or rolled out. Agents go on with what they know; shards of silent owners wait. `pilotfish fleet status`: do replicas run, does their storage answer?'
  - alert: PilotfishAgentsWithoutCoordinator
    expr: sum(pilotfish_control_connected == bool 0) > 0.2 * count(pilotfish_control_connected)
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: More than a fifth of the agents hear no coordinator
      description: 'They keep their last shard map and routes, and are not scaled by what they report. `pilotfish_control_refused_total` on such an agent: keys, certificates, version?'
  - alert: PilotfishPluginOff
    expr: pilotfish_plugin_enabled == 0
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.plugin }} is switched off on {{ $labels.instance }}'
      description: It raised, was slow or answered nonsense too often. `GET /plugins` has its last fault.
  - alert: PilotfishPodsRefused
    expr: sum(increase(pilotfish_injector_reviews_total{outcome=~"refused|admitted"}[30m])) > 0
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: Pods ask for an agent in a way that cannot be followed
      description: 'An annotation is wrong. Such pods are not made, or made without an agent, as the injector is configured. The events of their ReplicaSets name it: `kubectl get events --all-namespaces | grep pilotfish`.'
- name: pilotfish-capacity
  rules:
  - alert: PilotfishOverload
    expr: sum by (service) (rate(pilotfish_local_responses_total{flag=~"UO|LS|CX"}[5m])) > 1
    for: 5m
    labels:
      severity: page
    annotations:
      summary: Agents turn requests of {{ $labels.service }} away
      description: 'A bound is reached: requests under way, connections, or what the adaptive limit allows. The service is slower than it is asked. More replicas (`pilotfish scaling show`), or find what made it slow.'
  - alert: PilotfishEventLoopLate
    expr: min_over_time(pilotfish_loop_lag_seconds[5m]) > 0.05
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} is 50 ms late with everything'
      description: 'The agent gets too little processor: a limit that is too low, or a busy machine. Compare its container''s limit with its use; `pilotfish_cluster_throttled_share` tells of throttling.'
  - alert: PilotfishMemoryOfObjectsFull
    expr: rate(pilotfish_object_evictions_total[30m]) > 10 and on (instance) pilotfish_object_used_bytes > 0.95 * pilotfish_object_size_bytes
    for: 30m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} throws objects of {{ $labels.namespace }} away for want of room'
      description: 'The agent''s memory for objects is too small for what is asked for: more reads go to Redis. Raise `objects.size`, or give the namespace a quota.'
  - alert: PilotfishWritesWait
    expr: pilotfish_object_queued_oldest_seconds > 30
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} holds writes that {{ $labels.tier }} does not take'
      description: What was written behind waits for Redis; an agent that is killed now loses it. `pilotfish redis check` for the tier's nodes.
- name: pilotfish-documents
  rules:
  - alert: PilotfishDocumentsStale
    expr: max by (peer_region) (pilotfish_documents_staleness_seconds) > 30
    for: 5m
    labels:
      severity: page
    annotations:
      summary: Documents have not synced with {{ $labels.peer_region }} for {{ $value | humanizeDuration }}
      description: A replica is down, partitioned or far behind. Bounded requests fail and erasures stay pending. `pilotfish documents status` names the replica.
  - alert: PilotfishDocumentsLagging
    expr: histogram_quantile(0.99, sum by (instance, le) (rate(pilotfish_documents_replication_lag_seconds_bucket[5m]))) > 1
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: Document changes take {{ $value | humanizeDuration }} to reach {{ $labels.instance }}
      description: The link, disk or agent is overloaded, or the hosts' clocks differ. Check time synchronization, then the agent's CPU and disk latency.
  - alert: PilotfishDocumentsBacklog
    expr: max by (peer_region) (pilotfish_documents_backlog_changes) > 10000
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.peer_region }} has not confirmed {{ $value | humanize }} document changes'
      description: These writes may exist in only one region. `pilotfish documents status` shows whether the replica is unreachable or slow.
  - alert: PilotfishDocumentsStorageFailing
    expr: rate(pilotfish_documents_storage_errors_total[5m]) > 0
    for: 10m
    labels:
      severity: page
    annotations:
      summary: Document storage is failing on {{ $labels.instance }}
      description: The disk is full or PostgreSQL is unavailable. Writes are refused and replication pauses. `pilotfish documents status` shows the error. The agent recovers without a restart.
  - alert: PilotfishDocumentsConflicts
    expr: max(pilotfish_documents_conflicts) > 0
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ $value }} documents have unresolved conflicts'
      description: Fields hold concurrent values that neither the application nor a resolver has merged. `pilotfish documents list COLLECTION --conflicts` shows them. Write the fields again, or configure a resolver.
- name: pilotfish-security
  rules:
  - alert: PilotfishPeersRefused
    expr: sum by (instance) (rate(pilotfish_consensus_peers_refused_total{reason=~"keys|tls|name"}[5m])) > 0 or sum by (instance) (rate(pilotfish_coordinator_stream_refused_total{reason=~"keys|tls|name"}[5m])) > 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: Somebody who cannot prove who they are speaks to {{ $labels.instance }}
      description: 'Connections between agents, or to the coordinator, fail at keys or certificates: a rotation that is half done, or a stranger. The agent''s log names the source of each.'
  - alert: PilotfishWrongTokens
    expr: sum(rate(pilotfish_coordinator_refused_total{reason=~"token|rate"}[5m])) > 0.1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: The coordinator refuses tokens again and again
      description: An old token is still in use, or somebody guesses. `pilotfish fleet events` and the coordinator's log name the address.
  - alert: PilotfishMalformedRequests
    expr: sum by (instance) (rate(pilotfish_protocol_errors_total[5m])) > 5
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.instance }} gets many requests that are no HTTP'
      description: A client that is broken, a scanner, or an attempt at smuggling requests. The agent answers 400 and closes. The access log has the reason flag DPE and the client.
  - alert: PilotfishInjectorCertificateExpires
    expr: min(pilotfish_injector_certificate_expiry_seconds) - time() < 14 * 86400
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: The injector's certificate ends in less than two weeks
      description: "It should have been renewed a month before its end. After it, the API server does not believe the injector: pods get no agent, or are not made. Look at the last job of the CronJob `\u2026-certificate`, or at cert-manager's Certificate."
- name: pilotfish-anomalies
  rules:
  - alert: PilotfishFailurePredicted
    expr: pilotfish_predicted_failure_seconds < 900
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ $labels.signal }} of {{ $labels.instance }} will reach its limit in {{ $value | humanizeDuration }}'
      description: A resource of the application is growing steadily toward its limit. `pilotfish insights predictions` shows the evidence.
  - alert: PilotfishIncidentOpen
    expr: max by (cause) (pilotfish_incidents_open) > 0
    for: 2m
    labels:
      severity: ticket
    annotations:
      summary: An incident is open, probably caused by {{ $labels.cause }}
      description: The latency, errors or traffic of one or more related services are anomalous. `pilotfish insights incidents` ranks the causes and lists recent changes.
  - alert: PilotfishRetryStorm
    expr: max by (service) (pilotfish_retries_suspended) > 0
    for: 2m
    labels:
      severity: ticket
    annotations:
      summary: Retries to {{ $labels.service }} are suspended
      description: Most requests failed despite retries. Agents resume retrying once most requests succeed. `pilotfish insights incidents` shows where the errors begin.
  - alert: PilotfishRecoveryFailed
    expr: increase(pilotfish_recoveries_total{phase="failed"}[30m]) > 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: An instance was not replaced in time
      description: The service may be one replica short, and its recoveries are stopped for an hour. `pilotfish insights recoveries` names the instance and the reason.
  - alert: PilotfishTrafficUnusual
    expr: abs(pilotfish:requests:rate5m - avg_over_time(pilotfish:requests:rate5m[1h] offset 30m)) > 5 * stddev_over_time(pilotfish:requests:rate5m[1h] offset 30m) + 0.3 * avg_over_time(pilotfish:requests:rate5m[1h] offset 30m) + 5
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.service }} gets {{ $value | humanize }} requests a second more or fewer than usual'
      description: 'The traffic is far from that of the last hour: a client that went wild or is gone, or a release. The dashboard of services shows since when.'
  - alert: PilotfishLatencyUnusual
    expr: pilotfish:latency:p99_5m > 3 * avg_over_time(pilotfish:latency:p99_5m[1h] offset 30m) + 0.05
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ $labels.service }} is far slower than in the last hour: p99 {{ $value | humanizeDuration }}'
      description: 'The slowest requests take three times what they took. `pilotfish status`: one endpoint, or all?'
  - alert: PilotfishHitRatioFell
    expr: pilotfish:cache:hit_ratio_5m < 0.5 * avg_over_time(pilotfish:cache:hit_ratio_5m[1h] offset 30m) and on (service) pilotfish:requests:rate5m > 10
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: The caches answer half of what they usually do of {{ $labels.service }}
      description: A purge, a new version with other headers, or keys that changed. The upstream gets the difference. `pilotfish why URL` says why a response is not stored.
