"""Workload identity metrics."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.identity.renewal import Renewal
    from agent.proxy.authorization import Authorizer
    from agent.proxy.tls_contexts import WorkloadTls
    from agent.proxy.upstream.liveness import FlowStats


METRICS: Final[MetricDefinitions] = {}
WORKLOAD: MetricSource[WorkloadTls] = MetricSource(METRICS)
RENEWAL: MetricSource[Renewal | WorkloadTls] = MetricSource(METRICS)
AUTHORIZER: MetricSource[Authorizer] = MetricSource(METRICS)
FLOWS: MetricSource[FlowStats] = MetricSource(METRICS)

FLOWS.counter(
    "pilotfish_sidecar_flows_dropped",
    "Connections to or from other sidecars that the network silently dropped",
    lambda flows: flows.dropped,
)
WORKLOAD.gauge("pilotfish_identity_expiry_timestamp_seconds", "When the workload certificate expires", lambda workload: workload.expires)
WORKLOAD.gauge("pilotfish_identity_lifetime_seconds", "The workload certificate's whole validity", lambda workload: workload.lifetime_s)
RENEWAL.counter(
    "pilotfish_identity_renewals",
    "Certificate renewals or file reloads: ok or failed",
    lambda source: {"ok": source.reloads, "failed": source.reload_failures},
    by="result",
)
AUTHORIZER.info(
    "pilotfish_identity",
    "The mTLS mode for inbound traffic, and the trust domain",
    lambda authorizer: (authorizer.config.mode, authorizer.config.trust_domain),
    by=("mode", "trust_domain"),
)
AUTHORIZER.counter(
    "pilotfish_identity_denials",
    "Inbound denials: plaintext (strict mode), rule, or dry_run (not enforced)",
    lambda authorizer: authorizer.denials,
    by="reason",
)
