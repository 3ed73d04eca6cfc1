groups:
- name: pilotfish-recorded
  rules:
  - record: pilotfish:objective
    expr: vector(0.999)
  - record: pilotfish:agent:watched_5m
    expr: group by (job, instance) (up{job=~".*pilotfish.*"} offset 5m == 1 or max_over_time(process_start_time_seconds{job=~".*pilotfish.*"}[5m]) > time() - 300)
  - record: pilotfish:requests:increase_5m
    expr: sum by (job, namespace, workload, service) (increase(pilotfish_request_duration_seconds_count{service!="shard_owners"}[5m]) or label_replace((min_over_time(pilotfish_request_duration_seconds_count{service!="shard_owners"}[5m]) unless pilotfish_request_duration_seconds_count{service!="shard_owners"} offset 5m) and on (job, instance) pilotfish:agent:watched_5m, "sample", "first", "", ""))
  - record: pilotfish:failures:increase_5m
    expr: sum by (job, namespace, workload, service) (increase(pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"}[5m]) or label_replace((min_over_time(pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"}[5m]) unless pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"} offset 5m) and on (job, instance) pilotfish:agent:watched_5m, "sample", "first", "", "") or increase(pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"}[5m]) or label_replace((min_over_time(pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"}[5m]) unless pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"} offset 5m) and on (job, instance) pilotfish:agent:watched_5m, "sample", "first", "", "")) or 0 * pilotfish:requests:increase_5m
  - record: pilotfish:agent:watched_30m
    expr: group by (job, instance) (up{job=~".*pilotfish.*"} offset 30m == 1 or max_over_time(process_start_time_seconds{job=~".*pilotfish.*"}[30m]) > time() - 1800)
  - record: pilotfish:requests:increase_30m
    expr: sum by (job, namespace, workload, service) (increase(pilotfish_request_duration_seconds_count{service!="shard_owners"}[30m]) or label_replace((min_over_time(pilotfish_request_duration_seconds_count{service!="shard_owners"}[30m]) unless pilotfish_request_duration_seconds_count{service!="shard_owners"} offset 30m) and on (job, instance) pilotfish:agent:watched_30m, "sample", "first", "", ""))
  - record: pilotfish:failures:increase_30m
    expr: sum by (job, namespace, workload, service) (increase(pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"}[30m]) or label_replace((min_over_time(pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"}[30m]) unless pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"} offset 30m) and on (job, instance) pilotfish:agent:watched_30m, "sample", "first", "", "") or increase(pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"}[30m]) or label_replace((min_over_time(pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"}[30m]) unless pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"} offset 30m) and on (job, instance) pilotfish:agent:watched_30m, "sample", "first", "", "")) or 0 * pilotfish:requests:increase_30m
  - record: pilotfish:agent:watched_1h
    expr: group by (job, instance) (up{job=~".*pilotfish.*"} offset 1h == 1 or max_over_time(process_start_time_seconds{job=~".*pilotfish.*"}[1h]) > time() - 3600)
  - record: pilotfish:requests:increase_1h
    expr: sum by (job, namespace, workload, service) (increase(pilotfish_request_duration_seconds_count{service!="shard_owners"}[1h]) or label_replace((min_over_time(pilotfish_request_duration_seconds_count{service!="shard_owners"}[1h]) unless pilotfish_request_duration_seconds_count{service!="shard_owners"} offset 1h) and on (job, instance) pilotfish:agent:watched_1h, "sample", "first", "", ""))
  - record: pilotfish:failures:increase_1h
    expr: sum by (job, namespace, workload, service) (increase(pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"}[1h]) or label_replace((min_over_time(pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"}[1h]) unless pilotfish_request_duration_seconds_count{code="5xx",service!="shard_owners"} offset 1h) and on (job, instance) pilotfish:agent:watched_1h, "sample", "first", "", "") or increase(pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"}[1h]) or label_replace((min_over_time(pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"}[1h]) unless pilotfish_requests_failed_total{reason!="5xx",service!="shard_owners"} offset 1h) and on (job, instance) pilotfish:agent:watched_1h, "sample", "first", "", "")) or 0 * pilotfish:requests:increase_1h
  - record: pilotfish:requests:increase_6h
    expr: sum_over_time(pilotfish:requests:increase_5m[6h]) / scalar(max(count_over_time(pilotfish:objective[5m])))
  - record: pilotfish:failures:increase_6h
    expr: sum_over_time(pilotfish:failures:increase_5m[6h]) / scalar(max(count_over_time(pilotfish:objective[5m])))
  - record: pilotfish:requests:increase_3d
    expr: sum_over_time(pilotfish:requests:increase_5m[3d]) / scalar(max(count_over_time(pilotfish:objective[5m])))
  - record: pilotfish:failures:increase_3d
    expr: sum_over_time(pilotfish:failures:increase_5m[3d]) / scalar(max(count_over_time(pilotfish:objective[5m])))
  - record: pilotfish:requests:increase_30d
    expr: sum_over_time(pilotfish:requests:increase_5m[30d]) / scalar(max(count_over_time(pilotfish:objective[5m])))
  - record: pilotfish:failures:increase_30d
    expr: sum_over_time(pilotfish:failures:increase_5m[30d]) / scalar(max(count_over_time(pilotfish:objective[5m])))
  - record: pilotfish:requests:rate5m
    expr: pilotfish:requests:increase_5m / 300
  - record: pilotfish:first_byte:rate5m
    expr: sum by (job, namespace, workload, service, le) (rate(pilotfish_first_byte_seconds_bucket{service!="shard_owners"}[5m]))
  - record: pilotfish:latency:p50_5m
    expr: histogram_quantile(0.5, pilotfish:first_byte:rate5m) >= 0
  - record: pilotfish:latency:p99_5m
    expr: histogram_quantile(0.99, pilotfish:first_byte:rate5m) >= 0
  - record: pilotfish:cache:hit_ratio_5m
    expr: sum by (job, namespace, workload, service) (rate(pilotfish_request_duration_seconds_count{outcome=~"hit|stale|revalidated|shared"}[5m])) / (sum by (job, namespace, workload, service) (rate(pilotfish_request_duration_seconds_count{outcome=~"hit|stale|revalidated|shared|miss"}[5m])) > 0)
  - record: pilotfish:errors:ratio_5m
    expr: clamp_max(pilotfish:failures:increase_5m / (pilotfish:requests:increase_5m > 0), 1)
  - record: pilotfish:errors:ratio_30m
    expr: clamp_max(pilotfish:failures:increase_30m / (pilotfish:requests:increase_30m > 0), 1)
  - record: pilotfish:errors:ratio_1h
    expr: clamp_max(pilotfish:failures:increase_1h / (pilotfish:requests:increase_1h > 0), 1)
  - record: pilotfish:errors:ratio_6h
    expr: clamp_max(pilotfish:failures:increase_6h / (pilotfish:requests:increase_6h > 0), 1)
  - record: pilotfish:errors:ratio_3d
    expr: clamp_max(pilotfish:failures:increase_3d / (pilotfish:requests:increase_3d > 0), 1)
  - record: pilotfish:availability:ratio_30d
    expr: 1 - clamp_max(pilotfish:failures:increase_30d / (pilotfish:requests:increase_30d > 0), 1)
  - record: pilotfish:history:days_30d
    expr: count_over_time(pilotfish:objective[30d]) / scalar(max(count_over_time(pilotfish:objective[5m]))) / (24 * 12)
  - record: pilotfish:availability:objective
    expr: (0 * pilotfish:requests:increase_5m{service=~"application|inbound"} + on (workload) group_left () label_replace(topk by (service) (1, pilotfish:objective:availability), "workload", "$1", "service", "(.*)")) or on (job, namespace, workload, service) (0 * pilotfish:requests:increase_5m + on (service) group_left () topk by (service) (1, pilotfish:objective:availability)) or max by (job, namespace, workload, service) (pilotfish_objective_availability_ratio or (0 * pilotfish:requests:increase_5m + on () group_left () pilotfish:objective))
  - record: pilotfish:latency:objective_by_bound
    expr: (0 * pilotfish:requests:increase_5m{service=~"application|inbound"} + on (workload) group_left (le) label_replace(topk by (service) (1, pilotfish:objective:latency), "workload", "$1", "service", "(.*)")) or on (job, namespace, workload, service) (0 * pilotfish:requests:increase_5m + on (service) group_left (le) topk by (service) (1, pilotfish:objective:latency)) or on (job, namespace, workload, service) (0 * label_replace(bottomk by (job, namespace, workload, service) (1, max by (job, namespace, workload, service, bound) (pilotfish_objective_latency_seconds)), "le", "$1", "bound", "(.*)") + 0.99)
  - record: pilotfish:latency:objective
    expr: max by (job, namespace, workload, service) (pilotfish:latency:objective_by_bound)
  - record: pilotfish:slow:requests_rate5m
    expr: sum by (job, namespace, workload, service) (pilotfish:first_byte:rate5m{le="+Inf"}) and pilotfish:latency:objective
  - record: pilotfish:slow:rate5m
    expr: pilotfish:slow:requests_rate5m - sum by (job, namespace, workload, service) (pilotfish:first_byte:rate5m and on (job, namespace, workload, service, le) pilotfish:latency:objective_by_bound)
  - record: pilotfish:slow:ratio_5m
    expr: pilotfish:slow:rate5m / (pilotfish:slow:requests_rate5m > 0)
  - record: pilotfish:slow:ratio_30m
    expr: sum_over_time(pilotfish:slow:rate5m[30m]) / (sum_over_time(pilotfish:slow:requests_rate5m[30m]) > 0)
  - record: pilotfish:slow:ratio_1h
    expr: sum_over_time(pilotfish:slow:rate5m[1h]) / (sum_over_time(pilotfish:slow:requests_rate5m[1h]) > 0)
  - record: pilotfish:slow:ratio_6h
    expr: sum_over_time(pilotfish:slow:rate5m[6h]) / (sum_over_time(pilotfish:slow:requests_rate5m[6h]) > 0)
  - record: pilotfish:slow:ratio_3d
    expr: sum_over_time(pilotfish:slow:rate5m[3d]) / (sum_over_time(pilotfish:slow:requests_rate5m[3d]) > 0)
- name: pilotfish-slo
  rules:
  - alert: PilotfishErrorBudgetBurnFast
    expr: pilotfish:errors:ratio_1h > clamp_max(14.4 * (1 - pilotfish:availability:objective), 0.9) and pilotfish:errors:ratio_5m > clamp_max(14.4 * (1 - pilotfish:availability:objective), 0.9) and pilotfish:failures:increase_1h >= 10
    for: 2m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are burning their error budget at 14.4 times the sustainable rate'
      description: Too many requests fail for the availability objective over both 1h and 5m, and at least 10. At this rate the 30-day budget lasts 50 hours. The services dashboard shows whether they are 5xx, gRPC errors, broken streams or hangs, and which callers see them. Run `pilotfish status` on an agent of the workload to find the failing endpoints. Run `pilotfish why URL` to explain a failing request. Check `pilotfish rollout status`. Roll back a bad release with `pilotfish rollout rollback SERVICE`.
      runbook_url: docs/operations/alerts.md#pilotfisherrorbudgetburnfast
  - alert: PilotfishErrorBudgetBurnSteady
    expr: pilotfish:errors:ratio_6h > clamp_max(6 * (1 - pilotfish:availability:objective), 0.9) and pilotfish:errors:ratio_30m > clamp_max(6 * (1 - pilotfish:availability:objective), 0.9) and pilotfish:failures:increase_6h >= 10
    for: 15m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are burning their error budget at 6 times the sustainable rate'
      description: Too many requests fail for the availability objective over both 6h and 30m, and at least 10. At this rate the 30-day budget lasts 120 hours. The services dashboard shows whether they are 5xx, gRPC errors, broken streams or hangs, and which callers see them. Run `pilotfish status` on an agent of the workload to find the failing endpoints. Run `pilotfish why URL` to explain a failing request. Check `pilotfish rollout status`. Roll back a bad release with `pilotfish rollout rollback SERVICE`.
      runbook_url: docs/operations/alerts.md#pilotfisherrorbudgetburnsteady
  - alert: PilotfishErrorBudgetBurnSlow
    expr: pilotfish:errors:ratio_3d > clamp_max(1 * (1 - pilotfish:availability:objective), 0.9) and pilotfish:errors:ratio_6h > clamp_max(1 * (1 - pilotfish:availability:objective), 0.9) and pilotfish:failures:increase_3d >= 10
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are burning their error budget at 1 times the sustainable rate'
      description: Too many requests fail for the availability objective over both 3d and 6h, and at least 10. At this rate the 30-day budget lasts 720 hours. The services dashboard shows whether they are 5xx, gRPC errors, broken streams or hangs, and which callers see them. Run `pilotfish status` on an agent of the workload to find the failing endpoints. Run `pilotfish why URL` to explain a failing request. Check `pilotfish rollout status`. Roll back a bad release with `pilotfish rollout rollback SERVICE`.
      runbook_url: docs/operations/alerts.md#pilotfisherrorbudgetburnslow
  - alert: PilotfishLatencyBudgetBurnFast
    expr: pilotfish:slow:ratio_1h > clamp_max(14.4 * (1 - pilotfish:latency:objective), 0.9) and pilotfish:slow:ratio_5m > clamp_max(14.4 * (1 - pilotfish:latency:objective), 0.9) and pilotfish:slow:ratio_1h * pilotfish:requests:increase_1h >= 10
    for: 2m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are burning their latency budget at 14.4 times the sustainable rate'
      description: Too many responses begin later than the latency objective allows over both 1h and 5m, and at least 10. At this rate the 30-day budget lasts 50 hours. Run `pilotfish status` on an agent that calls the service to find the slow endpoints. Check `pilotfish scaling show` for missing capacity, and `pilotfish rollout status` for a recent release.
      runbook_url: docs/operations/alerts.md#pilotfishlatencybudgetburnfast
  - alert: PilotfishLatencyBudgetBurnSteady
    expr: pilotfish:slow:ratio_6h > clamp_max(6 * (1 - pilotfish:latency:objective), 0.9) and pilotfish:slow:ratio_30m > clamp_max(6 * (1 - pilotfish:latency:objective), 0.9) and pilotfish:slow:ratio_6h * pilotfish:requests:increase_6h >= 10
    for: 15m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are burning their latency budget at 6 times the sustainable rate'
      description: Too many responses begin later than the latency objective allows over both 6h and 30m, and at least 10. At this rate the 30-day budget lasts 120 hours. Run `pilotfish status` on an agent that calls the service to find the slow endpoints. Check `pilotfish scaling show` for missing capacity, and `pilotfish rollout status` for a recent release.
      runbook_url: docs/operations/alerts.md#pilotfishlatencybudgetburnsteady
  - alert: PilotfishLatencyBudgetBurnSlow
    expr: pilotfish:slow:ratio_3d > clamp_max(1 * (1 - pilotfish:latency:objective), 0.9) and pilotfish:slow:ratio_6h > clamp_max(1 * (1 - pilotfish:latency:objective), 0.9) and pilotfish:slow:ratio_3d * pilotfish:requests:increase_3d >= 10
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are burning their latency budget at 1 times the sustainable rate'
      description: Too many responses begin later than the latency objective allows over both 3d and 6h, and at least 10. At this rate the 30-day budget lasts 720 hours. Run `pilotfish status` on an agent that calls the service to find the slow endpoints. Check `pilotfish scaling show` for missing capacity, and `pilotfish rollout status` for a recent release.
      runbook_url: docs/operations/alerts.md#pilotfishlatencybudgetburnslow
  - alert: PilotfishAvailabilityBelowObjective
    expr: pilotfish:availability:ratio_30d < pilotfish:availability:objective and pilotfish:failures:increase_30d >= 10
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} have an availability of {{ $value | humanizePercentage }} over up to 30 days, below the objective'
      description: The error budget is exhausted, even if the service is healthy now. It covers as much of 30 days as Prometheus has kept. Find the outages on the services dashboard. Consider postponing risky changes until the budget recovers.
      runbook_url: docs/operations/alerts.md#pilotfishavailabilitybelowobjective
- name: pilotfish-failures
  rules:
  - alert: PilotfishAgentDown
    expr: (up{job=~".*pilotfish.*"} == 0) * on (job, instance, pod) group_left (workload) topk by (job, instance, pod) (1, last_over_time(pilotfish_build_info[1d])) or on (job, instance) up{job=~".*pilotfish.*"} == 0
    for: 2m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} is down'
      description: Prometheus cannot scrape the agent or coordinator. The application's outbound requests may be failing. Check that the process is running, and read the end of its log. `pilotfish fleet agents` shows whether it still reports to the coordinator.
      runbook_url: docs/operations/alerts.md#pilotfishagentdown
  - alert: PilotfishNoHealthyEndpoint
    expr: sum by (job, namespace, workload, service) (pilotfish_endpoints_available) == 0 or (sum by (job, namespace, workload, service) (rate(pilotfish_local_responses_total{flag="UH"}[5m])) > 0 unless on (job, namespace, workload, service) pilotfish_endpoints_available)
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}No agent has a usable endpoint of {{ $labels.service }}'
      description: On all agents of the workload, the service has no endpoints, or each is unhealthy, ejected or behind an open breaker. Uncached requests fail. Check that the service is running, passes its health check and resolves in DNS. Run `pilotfish doctor` on an agent to diagnose each endpoint.
      runbook_url: docs/operations/alerts.md#pilotfishnohealthyendpoint
  - alert: PilotfishConnectionsFailing
    expr: sum by (job, namespace, workload, service) (rate(pilotfish_tcp_connections_total{service!="passthrough",result="failed"}[2m])) > 0.5 * sum by (job, namespace, workload, service) (rate(pilotfish_tcp_connections_total{service!="passthrough"}[2m]))
    for: 5m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Most TCP connections to {{ $labels.service }} fail'
      description: The destination refuses connections that are not HTTP, or is unreachable. `inbound` and `application` mean the workload itself. The agent's `connection refused` log events name the destination and the reason. Check that the server is listening.
      runbook_url: docs/operations/alerts.md#pilotfishconnectionsfailing
  - alert: PilotfishConfigurationRefused
    expr: pilotfish_config_last_reload_successful == 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Configuration reload failed on {{ $labels.instance }}'
      description: The new file is invalid or requires a restart. The agent keeps its previous configuration. `pilotfish check --config FILE` names every problem. `pilotfish status` shows the last reload error.
      runbook_url: docs/operations/alerts.md#pilotfishconfigurationrefused
  - alert: PilotfishTierDown
    expr: max by (job, namespace, workload, tier) (pilotfish_tier_available) == 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Cache tier {{ $labels.tier }} is unreachable from all agents of the workload'
      description: 'Redis is unavailable. Agents fall back to local and peer caches, so upstream load rises. Run `pilotfish redis status` and `pilotfish redis check` against the tier. Watch the upstream''s load: `tiers_down_max` bounds it.'
      runbook_url: docs/operations/alerts.md#pilotfishtierdown
  - alert: PilotfishAgentApart
    expr: pilotfish_cluster_membership_problem == 1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} has a cluster membership problem'
      description: The agent cannot join, finds no peers, cannot read its keys, has a duplicate name, or gets no gossip because UDP is blocked. It still serves requests, but may miss purges, and may lack the peer cache and consensus. Run `pilotfish doctor` on the agent to find the cause. Check that network policies allow TCP and UDP port 7946, and that the agent has the cluster's key.
      runbook_url: docs/operations/alerts.md#pilotfishagentapart
  - alert: PilotfishFlowsDropped
    expr: increase(pilotfish_sidecar_flows_dropped_total[30m]) > 2
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The network drops connections between {{ $labels.instance }} and other sidecars'
      description: A NAT or firewall forgets open connections. The agents replace them, but the requests and WebSockets on them fail. Check whether the nodes' connection tracking tables are full, and whether a NAT or firewall has restarted.
      runbook_url: docs/operations/alerts.md#pilotfishflowsdropped
  - alert: PilotfishTierNodeDown
    expr: max by (job, namespace, workload, tier, node) (pilotfish_tier_breaker_state) > 0 and on (job, namespace, workload, tier) max by (job, namespace, workload, tier) (pilotfish_tier_available) == 1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Redis node {{ $labels.node }} of {{ $labels.tier }} is unavailable'
      description: Some agents cannot reach a Redis node, and no failover has occurred. Its keys are fetched from the upstream or not stored. Other keys are unaffected. `pilotfish redis check` lists uncovered slots. Run `pilotfish doctor` on an agent to see the error.
      runbook_url: docs/operations/alerts.md#pilotfishtiernodedown
  - alert: PilotfishGroupWithoutLeader
    expr: max by (group) (pilotfish_consensus_has_leader) == 0
    for: 30s
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Consensus group {{ $labels.group }} has no leader'
      description: The group has lost quorum. Writes, locks and leases wait or fail. Stale reads and proxying continue. Run `pilotfish consensus members` to find the missing voters. Restart a majority. If their disks are lost, see docs/operations/consensus.md#recovering-from-quorum-loss.
      runbook_url: docs/operations/alerts.md#pilotfishgroupwithoutleader
  - alert: PilotfishAgentWithoutLeader
    expr: pilotfish_consensus_has_leader == 0 and on (group) max by (group) (pilotfish_consensus_has_leader) == 1
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} cannot reach the consensus leader'
      description: The group works, but this agent's writes, locks and strong document requests fail. Check that the `consensus.bind` port is open between this agent and the leader, which `pilotfish consensus members` names.
      runbook_url: docs/operations/alerts.md#pilotfishagentwithoutleader
  - alert: PilotfishGroupMemberImpaired
    expr: max by (job, namespace, workload, group, member, problem) (pilotfish_consensus_member_impaired) == 1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Member {{ $labels.member }} of {{ $labels.group }} is {{ $labels.problem }}'
      description: 'A voter is down or cannot write, or a follower cannot catch up with the leader. The next failure or restart may stop all writes: `pilotfish_consensus_voters_to_lose` says how many more the group survives. Run `pilotfish doctor` on any agent of the group for the remedy. Restart no other voter while `pilotfish consensus status` says that the group cannot lose one.'
      runbook_url: docs/operations/alerts.md#pilotfishgroupmemberimpaired
  - alert: PilotfishStateNearlyFull
    expr: max by (job, namespace, workload, group, limit) (pilotfish_consensus_store_nearly_full) == 1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The store of {{ $labels.group }} has nearly reached its limit on {{ $labels.limit }}'
      description: 'At the limit, writes that need more fail with 507. Deletes keep working. Delete keys, or raise the limit: see docs/guides/state.md#limits.'
      runbook_url: docs/operations/alerts.md#pilotfishstatenearlyfull
  - alert: PilotfishReplicaOff
    expr: pilotfish_consensus_disabled == 1 or pilotfish_consensus_writable == 0
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Replica {{ $labels.instance }} of {{ $labels.group }} is out of service'
      description: The replica's log is corrupt or its disk is full. The group continues with reduced fault tolerance. The agent's log names the file, or the disk. Free disk space, or move the data directory aside and restart the agent so that it rejoins.
      runbook_url: docs/operations/alerts.md#pilotfishreplicaoff
  - alert: PilotfishCoordinatorWithoutLeader
    expr: max(pilotfish_coordinator_has_leader) == 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The coordinator has no leader'
      description: Shard placement, scaling and rollouts are paused. Agents keep their last state. Shards of failed owners are not reassigned. Run `pilotfish fleet status` to check the replicas and their storage.
      runbook_url: docs/operations/alerts.md#pilotfishcoordinatorwithoutleader
  - alert: PilotfishAgentsWithoutCoordinator
    expr: sum(pilotfish_control_connected == bool 0) > 0.2 * count(pilotfish_control_connected)
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}More than 20% of agents are disconnected from the coordinator'
      description: These agents keep their last shard map and routes. Their load is missing from scaling decisions. Check `pilotfish_control_refused_total` on an affected agent for key, certificate or version errors. Check that it can reach the `coordinator.agents` address.
      runbook_url: docs/operations/alerts.md#pilotfishagentswithoutcoordinator
  - alert: PilotfishPluginOff
    expr: pilotfish_plugin_enabled == 0
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Plugin {{ $labels.plugin }} is disabled on {{ $labels.instance }}'
      description: The plugin raised exceptions, exceeded its time budget or returned invalid results too often. `GET /plugins` shows its last fault. Fix the plugin, then restart the agent.
      runbook_url: docs/operations/alerts.md#pilotfishpluginoff
  - alert: PilotfishPodsRefused
    expr: sum(increase(pilotfish_injector_reviews_total{outcome=~"refused|admitted"}[30m])) > 0
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Pods have invalid Pilotfish annotations'
      description: 'The injector rejects these pods or admits them without an agent, depending on `on_problem`. Find the annotation in the ReplicaSet''s events: `kubectl get events --all-namespaces | grep pilotfish`.'
      runbook_url: docs/operations/alerts.md#pilotfishpodsrefused
- name: pilotfish-capacity
  rules:
  - alert: PilotfishOverload
    expr: sum by (job, namespace, workload, service) (rate(pilotfish_local_responses_total{flag=~"UO|LS|CX"}[5m])) > 1
    for: 5m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Agents are shedding requests to {{ $labels.service }}'
      description: The service cannot keep up, and has reached its request, connection or adaptive concurrency limit. Add replicas (see `pilotfish scaling show`), or find out why the service is slow. Only then raise `limits`.
      runbook_url: docs/operations/alerts.md#pilotfishoverload
  - alert: PilotfishEventLoopLate
    expr: min_over_time(pilotfish_loop_lag_seconds[5m]) > 0.05
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Event loop lag on {{ $labels.instance }} exceeds 50 ms'
      description: 'The agent is short of CPU: its limit is too low or the host is busy. Compare the container''s CPU usage with its limit. `pilotfish_cluster_throttled_share` shows throttling.'
      runbook_url: docs/operations/alerts.md#pilotfisheventlooplate
  - alert: PilotfishMemoryOfObjectsFull
    expr: pilotfish_object_used_bytes > 0.95 * pilotfish_object_size_bytes and on (instance) rate(pilotfish_object_evictions_total[30m]) > 10
    for: 30m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The object cache on {{ $labels.instance }} is full and evicting'
      description: The object cache is smaller than the working set, so more reads go to Redis. Raise `objects.size`, or give a quota to the namespace that `pilotfish_object_evictions_total` names.
      runbook_url: docs/operations/alerts.md#pilotfishmemoryofobjectsfull
  - alert: PilotfishWritesWait
    expr: pilotfish_object_queued_oldest_seconds > 30
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Writes to {{ $labels.tier }} are backing up on {{ $labels.instance }}'
      description: Write-behind data is waiting for Redis, and is lost if the agent is killed. Run `pilotfish redis check` against the tier. Do not restart these agents until their queues have drained.
      runbook_url: docs/operations/alerts.md#pilotfishwriteswait
- name: pilotfish-documents
  rules:
  - alert: PilotfishDocumentsStale
    expr: max by (job, namespace, workload, peer_region) (pilotfish_documents_staleness_seconds) > 30
    for: 5m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Documents have not synced with {{ $labels.peer_region }} for {{ $value | humanizeDuration }}'
      description: A replica is down, partitioned or far behind. Bounded requests fail and erasures stay pending. `pilotfish documents status` names the replica. If it is gone for good, run `pilotfish documents retire ID`.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentsstale
  - alert: PilotfishCellWithoutRoom
    expr: max by (cell) (pilotfish_cell_capacity) > 0 unless max by (cell) (pilotfish_cell_users / pilotfish_cell_capacity) < 0.9
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Cell {{ $labels.cell }} is nearly full, or does not respond'
      description: New users go to other cells of its region. If none has room, a full cell takes them anyway. `pilotfish cells status` shows each cell's headroom. Add a cell, or move users with `pilotfish cells move`.
      runbook_url: docs/operations/alerts.md#pilotfishcellwithoutroom
  - alert: PilotfishDocumentsLagging
    expr: histogram_quantile(0.99, sum by (job, namespace, workload, instance, le) (rate(pilotfish_documents_replication_lag_seconds_bucket[5m]))) > 1
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Document changes take {{ $value | humanizeDuration }} to reach {{ $labels.instance }}'
      description: The link, disk or agent is overloaded, or the hosts' clocks differ. Check time synchronization, then the agent's CPU and disk latency.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentslagging
  - alert: PilotfishDocumentsBacklog
    expr: max by (job, namespace, workload, peer_region) (pilotfish_documents_backlog_changes) > 10000
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.peer_region }} has not confirmed {{ $value | humanize }} document changes'
      description: These writes may exist in only one region. `pilotfish documents status` shows whether the replica is unreachable or slow.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentsbacklog
  - alert: PilotfishDocumentsStorageFailing
    expr: rate(pilotfish_documents_storage_errors_total[5m]) > 0 or pilotfish_documents_storage_failing == 1
    for: 10m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Document storage is failing on {{ $labels.instance }}'
      description: The disk is full or hung, or PostgreSQL is unavailable. Writes are refused and replication pauses. `pilotfish documents status` shows the error. The agent recovers without a restart.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentsstoragefailing
  - alert: PilotfishQdrantFailing
    expr: rate(pilotfish_documents_qdrant_failures_total[5m]) > 0
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} cannot use Qdrant'
      description: Qdrant is down, slow or refuses the API key. Recall scans the memories instead, which takes more CPU. Erasures stay pending. `pilotfish status` shows the error. The agent fills Qdrant again by itself.
      runbook_url: docs/operations/alerts.md#pilotfishqdrantfailing
  - alert: PilotfishWebhookDelayed
    expr: pilotfish_webhook_delay_seconds > 60
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Webhook {{ $labels.webhook }} has not accepted a change for {{ $value | humanizeDuration }}'
      description: The receiver is down, too slow, or refuses an event. Writes continue, and the agent retries until it succeeds. The agent's `webhook_failed` log events show the status. Make the receiver answer 2xx to events that it wants to drop.
      runbook_url: docs/operations/alerts.md#pilotfishwebhookdelayed
  - alert: PilotfishDocumentsUnowned
    expr: pilotfish_documents_partitions_unowned > 0
    for: 5m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} knows no owner for {{ $value }} document partitions'
      description: No owner is running in this region, or this agent cannot reach one. Requests for those documents fail. `pilotfish documents status` lists the owners. Check that the owners run, and that their documents port is reachable.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentsunowned
  - alert: PilotfishDocumentWritesLost
    expr: increase(pilotfish_documents_lost_write_sessions_total[1h]) > 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Clients of {{ $labels.instance }} have seen document writes that no replica holds any more'
      description: A database failover, a restore or the retirement of a replica has lost acknowledged writes. The sessions continue without them. The log event `documents_writes_lost` names the collections. A synchronous standby prevents losses in a failover.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentwriteslost
  - alert: PilotfishDocumentsDiffer
    expr: max by (job, namespace, workload) (pilotfish_documents_differing) > 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $value }} documents differ between replicas'
      description: Replicas that have applied the same changes store different contents. Rows were lost, damaged or restored outside Pilotfish. `pilotfish documents status` names the documents. Run `pilotfish documents repair` at the replica with the intact copy.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentsdiffer
  - alert: PilotfishDocumentsConflicts
    expr: max by (job, namespace, workload) (pilotfish_documents_conflicts) > 0
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $value }} documents have unresolved conflicts'
      description: Fields hold concurrent values that neither the application nor a resolver has merged. `pilotfish documents list COLLECTION --conflicts` shows them. Write the fields again, or configure a resolver.
      runbook_url: docs/operations/alerts.md#pilotfishdocumentsconflicts
- name: pilotfish-database
  rules:
  - alert: PilotfishSqlShardUnavailable
    expr: rate(pilotfish_database_errors_total{reason="unavailable"}[5m]) > 0
    for: 10m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} cannot reach a SQL shard'
      description: A shard's primary is down or frozen, or this router cannot reach it. Statements that need the shard fail. `pilotfish status` names the shard and its address. Restart the primary, or stop it and promote its standby.
      runbook_url: docs/operations/alerts.md#pilotfishsqlshardunavailable
  - alert: PilotfishTransactionsHalfApplied
    expr: max by (job, namespace, workload) (pilotfish_database_partial_transactions) > 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $value }} transactions are committed on only some of their shards'
      description: A shard was failed over to an asynchronous replica, or restored, and has lost its part of these transactions. `pilotfish database verify` lists their commit times, and the reference tables whose copies now differ. Correct the rows that were written at those times, then run `pilotfish database verify --repair --dismiss`. A synchronous standby prevents losses in a failover.
      runbook_url: docs/operations/alerts.md#pilotfishtransactionshalfapplied
- name: pilotfish-network
  rules:
  - alert: PilotfishTunnelWithoutPath
    expr: max by (job, namespace, workload, instance, tunnel) (pilotfish_network_path) == 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The tunnel {{ $labels.tunnel }} has no path to its region'
      description: The direct link is down and no permitted relay reaches the region, so the tunnel refuses connections. Run `pilotfish network` on the gateway. Check the remote gateway, the tunnel's `via` and the export's `regions`.
      runbook_url: docs/operations/alerts.md#pilotfishtunnelwithoutpath
  - alert: PilotfishRegionLinkDown
    expr: avg_over_time(pilotfish_network_link_up[5m]) < 0.9
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The link from {{ $labels.instance }} to {{ $labels.peer_region }} is down or unstable'
      description: Tunnels take a slower path through a relay, if they have one. `pilotfish network` shows the paths in use. `peer_refused` in either gateway's log means mismatched credentials or names.
      runbook_url: docs/operations/alerts.md#pilotfishregionlinkdown
  - alert: PilotfishRegionLinkLossy
    expr: avg_over_time(pilotfish_network_link_loss_ratio[5m]) > 0.05
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The link to {{ $labels.peer_region }} loses {{ $value | humanizePercentage }} of its packets'
      description: Each lost packet delays every traffic class on the link. If the link is saturated, set its `bandwidth` to about 85% of its capacity.
      runbook_url: docs/operations/alerts.md#pilotfishregionlinklossy
  - alert: PilotfishTunnelConnectionsFailing
    expr: rate(pilotfish_network_failed_connections_total[5m]) > 0.1
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Tunnelled connections are failing at {{ $labels.instance }}'
      description: An export is missing, forbidden or unreachable, or a gateway is at its connection limit. `pilotfish network` shows the latest reason.
      runbook_url: docs/operations/alerts.md#pilotfishtunnelconnectionsfailing
- name: pilotfish-security
  rules:
  - alert: PilotfishPeersRefused
    expr: sum by (job, namespace, workload, instance) (rate(pilotfish_consensus_peers_refused_total{reason=~"keys|tls|name"}[5m])) > 0 or sum by (job, namespace, workload, instance) (rate(pilotfish_coordinator_stream_refused_total{reason=~"keys|tls|name"}[5m])) > 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Peers are failing authentication on {{ $labels.instance }}'
      description: Connections to an agent or coordinator use a wrong key or certificate. A rotation is incomplete, or the peer is unauthorized. Find the source addresses in the agent's log. Check for expired certificates and keys missing from a keyring.
      runbook_url: docs/operations/alerts.md#pilotfishpeersrefused
  - alert: PilotfishWrongTokens
    expr: sum(rate(pilotfish_coordinator_refused_total{reason=~"token|rate"}[5m])) > 0.1
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The coordinator is repeatedly rejecting tokens'
      description: A client is using an old token or guessing tokens. `pilotfish fleet events` and the coordinator's log name the address. Rotate any tokens that may have leaked.
      runbook_url: docs/operations/alerts.md#pilotfishwrongtokens
  - alert: PilotfishAccessDenied
    expr: sum by (job, namespace, workload, instance) (rate(pilotfish_access_denials_total[5m])) > 0
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} keeps denying API requests'
      description: A caller lacks a grant, uses an expired token, or is guessing tokens. The agent's `audit` log events name the caller, address and route. Add the grant, or find out who runs the caller.
      runbook_url: docs/operations/alerts.md#pilotfishaccessdenied
  - alert: PilotfishIdentityDenied
    expr: sum by (job, namespace, workload, instance, reason) (rate(pilotfish_identity_denials_total{reason=~"plaintext|rule"}[5m])) > 0
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} keeps denying inbound traffic: {{ $labels.reason }}'
      description: A client without a sidecar calls a strict pod (`plaintext`), or a workload calls a pod that does not allow it (`rule`). Find the caller in the log event `access denied`. If it is legitimate, give it a sidecar, or add it to `pilotfish.io/allow-callers`.
      runbook_url: docs/operations/alerts.md#pilotfishidentitydenied
  - alert: PilotfishBackupTooOld
    expr: (max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{cronjob=~".*pilotfish.*-backup(-.+)?"}) unless max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{cronjob=~".*pilotfish.*-backup(-.+)?"}) >= max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{cronjob=~".*pilotfish.*-backup(-.+)?"})) or max by (namespace, cronjob) (kube_cronjob_spec_suspend{cronjob=~".*pilotfish.*-backup(-.+)?"}) == 1
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The backup of {{ $labels.cronjob }} is over an hour late'
      description: The CronJob is failing, stuck or suspended. It also fails if the store is damaged or has not caught up. This alert needs kube-state-metrics. Read the log of its latest Job. If the Job's pod is pending, check that its node can attach the backups' claim.
      runbook_url: docs/operations/alerts.md#pilotfishbackuptooold
  - alert: PilotfishErasureListTooOld
    expr: (max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{cronjob=~".*pilotfish.*-erasures(-.+)?"}) unless max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{cronjob=~".*pilotfish.*-erasures(-.+)?"}) >= max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{cronjob=~".*pilotfish.*-erasures(-.+)?"})) or max by (namespace, cronjob) (kube_cronjob_spec_suspend{cronjob=~".*pilotfish.*-erasures(-.+)?"}) == 1
    for: 30m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The list of erasures of {{ $labels.cronjob }} is over half an hour late'
      description: If every replica were lost now, a restore would undo the latest erasures and key revocations. This alert needs kube-state-metrics. Read the log of the CronJob's latest Job. `pilotfish backup erasures` updates the list by hand.
      runbook_url: docs/operations/alerts.md#pilotfisherasurelisttooold
  - alert: PilotfishAuditRecordsDropped
    expr: increase(pilotfish_audit_records_dropped_total[30m]) > 0
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} is losing audit records'
      description: The destination in `access.audit` is down or too slow, and the agent's queue is full. Requests are still served. The log event `audit_delivery_failed` shows the error. If there is none, record fewer `requests`.
      runbook_url: docs/operations/alerts.md#pilotfishauditrecordsdropped
  - alert: PilotfishMalformedRequests
    expr: sum by (job, namespace, workload, instance) (rate(pilotfish_protocol_errors_total[5m])) > 5
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} is receiving many malformed requests'
      description: The cause may be a broken client, a scanner or request smuggling. The agent returns 400 and closes the connection. Search the access log for the flag DPE to identify the client.
      runbook_url: docs/operations/alerts.md#pilotfishmalformedrequests
  - alert: PilotfishInjectorCertificateExpires
    expr: min(pilotfish_injector_certificate_expiry_seconds) - time() < 14 * 86400
    for: 1h
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The injector''s certificate expires in less than two weeks'
      description: "Renewal was due a month before expiry. Once the certificate expires, new pods are rejected or start without an agent. Look at the last job of the CronJob `\u2026-certificate`, or at cert-manager's Certificate."
      runbook_url: docs/operations/alerts.md#pilotfishinjectorcertificateexpires
  - alert: PilotfishCertificateRenewalFails
    expr: sum by (job, namespace, workload, instance) (increase(pilotfish_identity_renewals_total{result="failed"}[5m])) > 0
    for: 15m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} cannot renew its workload certificate'
      description: Once the certificate expires, by default 16 hours after the first failure, the pod turns unready and its mTLS connections fail. `pilotfish status --json` shows the error under `identity`. Check the injector's pods, and that port 15444 reaches them.
      runbook_url: docs/operations/alerts.md#pilotfishcertificaterenewalfails
  - alert: PilotfishCertificateExpires
    expr: pilotfish_identity_expiry_timestamp_seconds - time() < clamp_max(0.1 * pilotfish_identity_lifetime_seconds, 7 * 86400)
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The workload certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
      description: The certificate has not been replaced, and less than a tenth of its lifetime is left. Once it expires, the pod turns unready and its mTLS connections fail. `pilotfish status --json` shows any renewal error under `identity`. If the certificate is a file, check what renews it.
      runbook_url: docs/operations/alerts.md#pilotfishcertificateexpires
  - alert: PilotfishCertificateAuthorityExpires
    expr: min(pilotfish_injector_issuer_expiry_timestamp_seconds) - time() < 7 * 86400
    for: 1h
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The CA that signs workload certificates expires in less than a week'
      description: No workload certificate outlives it, so all mTLS traffic stops then. Renew the Secret named in `mtls.caSecret`. Look for `certificate authority not refreshed` in the injector's log.
      runbook_url: docs/operations/alerts.md#pilotfishcertificateauthorityexpires
  - alert: PilotfishDiscoveryUnavailable
    expr: pilotfish_discovery_connected == 0 or pilotfish_injector_discovery_synced == 0
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Service discovery is out of date on {{ $labels.instance }}'
      description: Agents use their last known policies and identities, and leave balancing to kube-proxy. Check the injector's pods, and look for `watch interrupted` in their log. If `pilotfish_injector_discovery_refusals_total` grows, add replicas or raise their memory limit.
      runbook_url: docs/operations/alerts.md#pilotfishdiscoveryunavailable
  - alert: PilotfishPlaintextFallback
    expr: sum by (job, namespace, workload, instance) (increase(pilotfish_discovery_plaintext_fallbacks_total[15m])) > 0
    for: 1m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.instance }} connected without mTLS during a discovery outage'
      description: A peer did not complete the mTLS handshake, and discovery could not confirm that it has no sidecar. The agent logs each address as `connecting without mTLS`. Check that it is meant to be outside the mesh.
      runbook_url: docs/operations/alerts.md#pilotfishplaintextfallback
- name: pilotfish-anomalies
  rules:
  - alert: PilotfishFailurePredicted
    expr: pilotfish_predicted_failure_seconds < 900
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ $labels.signal }} of {{ $labels.instance }} will reach its limit in {{ $value | humanizeDuration }}'
      description: A resource of the application is growing steadily toward its limit. `pilotfish insights predictions` shows the evidence. Restart the instance, raise the limit or add replicas.
      runbook_url: docs/operations/alerts.md#pilotfishfailurepredicted
  - alert: PilotfishIncidentOpen
    expr: max by (cause) (pilotfish_incidents_open) > 0
    for: 2m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}An incident is open, probably caused by {{ $labels.cause }}'
      description: The latency, errors or traffic of one or more related services are anomalous. `pilotfish insights incidents` ranks the causes and lists recent changes.
      runbook_url: docs/operations/alerts.md#pilotfishincidentopen
  - alert: PilotfishBottleneck
    expr: max(pilotfish_recommendations{kind="bottleneck"}) > 0
    for: 30m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}A service is a bottleneck'
      description: A recommendation has named a bottleneck for half an hour. Caching and sizing advice raises no alert. `pilotfish insights advice` shows the evidence and the configuration to apply.
      runbook_url: docs/operations/alerts.md#pilotfishbottleneck
  - alert: PilotfishRetryStorm
    expr: max by (job, namespace, workload, service) (pilotfish_retries_suspended) > 0
    for: 2m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}Retries to {{ $labels.service }} are suspended'
      description: Most requests failed despite retries. Agents resume retrying once most requests succeed. `pilotfish insights incidents` shows where the errors begin.
      runbook_url: docs/operations/alerts.md#pilotfishretrystorm
  - alert: PilotfishRecoveryFailed
    expr: increase(pilotfish_recoveries_total{phase="failed"}[30m]) > 0
    for: 1m
    labels:
      severity: page
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}An instance was not replaced in time'
      description: The service may be one replica short, and its recoveries are stopped for an hour. `pilotfish insights recoveries` names the instance and the reason.
      runbook_url: docs/operations/alerts.md#pilotfishrecoveryfailed
  - alert: PilotfishTrafficUnusual
    expr: pilotfish:requests:rate5m > 2 * max_over_time(pilotfish:requests:rate5m[1d] offset 30m) + 5
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} have risen to {{ $value | humanize }} a second'
      description: Traffic is more than twice the last day's peak. Look for a runaway client or a release. The services dashboard shows when the change began.
      runbook_url: docs/operations/alerts.md#pilotfishtrafficunusual
  - alert: PilotfishLatencyUnusual
    expr: pilotfish:latency:p99_5m > 3 * avg_over_time(pilotfish:latency:p99_5m[1h] offset 30m) + 0.05 and on (job, namespace, workload, service) pilotfish:first_byte:rate5m{le="+Inf"} > 0.5
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}{{ if eq $labels.service "application" "inbound" }}Inbound requests{{ else }}Calls to {{ $labels.service }}{{ end }} are far slower than in the last hour: p99 {{ $value | humanizeDuration }}'
      description: The p99 time to the first byte is more than three times its baseline. Run `pilotfish status` to see which endpoints are slow. Check `pilotfish rollout status` for a recent release.
      runbook_url: docs/operations/alerts.md#pilotfishlatencyunusual
  - alert: PilotfishHitRatioFell
    expr: pilotfish:cache:hit_ratio_5m < 0.5 * avg_over_time(pilotfish:cache:hit_ratio_5m[1h] offset 30m) and pilotfish:requests:rate5m > 10
    for: 10m
    labels:
      severity: ticket
    annotations:
      summary: '{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: {{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}The cache hit ratio of {{ $labels.service }} is below half its baseline'
      description: Likely causes are a purge, changed response headers or changed cache keys. The extra misses go to the upstream. `pilotfish why URL` explains why a response is not cached. Watch the upstream's load.
      runbook_url: docs/operations/alerts.md#pilotfishhitratiofell
