"""The fast path: serves a simple request directly from a fresh cache entry."""

from agent.cache.http.cost import WIRE_BODY_MAX
from agent.cache.http.credentials import CREDENTIALS, credentials_of
from agent.core.http.fields import AUTHORIZATION, CREDENTIAL, REQUEST_ID
from agent.core.http.head import RequestHead
from agent.proxy.cache.serve import hit_wire
from agent.proxy.listener_context import INGRESS, RequestPlan
from agent.proxy.reply import Downstream
from agent.proxy.telemetry.counters import HIT
from agent.proxy.telemetry.request_record import RequestRecord, note_lookup
from agent.proxy.upstream.private_pools import authenticates_connection


def answer_hit(connection: Downstream, head: RequestHead, plan: RequestPlan, started: float) -> bool:
    """Answer a plain request from a fresh stored response, if there is one (RFC 9111 section 4)."""
    listener_context = connection.listener_context
    path = listener_context.path
    store = path.store
    slot = store.find(plan.key)
    if slot is None:
        return False
    policy = plan.policy
    entry = slot.entry
    if entry is None:
        if not head.flags & CREDENTIAL:
            entry = slot.anonymous
        elif policy is not None and len(slot.vary) == 1 and slot.vary[0] == CREDENTIALS:
            entry = slot.variants.get(credentials_of(head, policy.cache))
        if entry is None:
            return False
    now = path.wall()
    if now >= entry.fresh_until or entry.request_started_at < store.stale_before or entry.no_cache or path.draining:
        return False
    if connection.private is not None or (head.flags & AUTHORIZATION and authenticates_connection(head)):
        return False
    second = int(now)
    wire = entry.wire
    if entry.wire_second != second:
        wire = hit_wire(path, entry, second)
    if entry.length <= WIRE_BODY_MAX:
        connection.transport.write(wire)
    else:
        connection.transport.writelines([wire, *entry.body])
    store.on_hit(entry)
    entry.hits += 1
    if policy is None:
        return True
    counters = policy.counters
    elapsed = path.clock() - started
    counters.record_first_byte(elapsed)
    if entry.status < 300:
        counters.hit_ok.record(elapsed)
    else:
        counters.record(HIT, entry.status, elapsed)
    target = policy.target
    if target.has_metrics:
        path.routes.record(target.service, target.route, entry.status, elapsed)
    if listener_context.kind == INGRESS:
        caller = connection.caller_counters()
        caller.requests.ok += 1
        caller.seen_at = started
    if path.access_log is not None:
        path.access_log.record_hit(connection.client, head, entry, policy.cluster.name, elapsed)
    tracer = path.tracer
    traced = tracer is not None and tracer.wants(head)
    if traced or (head.flags & REQUEST_ID and path.records_requests):
        record = RequestRecord(head, listener_context.table, started)
        record.service = counters.name
        record.status = entry.status
        record.outcome = HIT
        record.elapsed_s = elapsed
        note_lookup(record, started, "fresh", "RFC 9111 4.2", now - entry.age_base, entry.fresh_until - now)
        if entry.is_personal:
            record.personal_under = policy.cache
        path.remember(record, traced)
        if traced and tracer is not None:
            tracer.begin(record, wanted=True)
            is_https = connection.is_https(policy)
            tracer.end(record, connection.client, listener_context.kind, policy.target.route, entry.length, is_https, path.headers)
    return True
