"""The request pipeline, in order. Any layer may respond; otherwise the request goes to the cache or an upstream.

Simple requests for fresh cache entries skip the pipeline: `agent.proxy.downstream.connection` serves them from the plan that `plan_for`
memoizes on the head.
"""

from functools import partial
from typing import Any, Final

from agent.cache.http import cache_status, miss_reasons
from agent.cache.http.rules import may_lookup, primary_key, site_key_suffix
from agent.core.http import fields as f
from agent.core.http.errors import BadMessage
from agent.core.http.head import KEEP_ALIVE_ONLY, RequestHead, read_port
from agent.core.placement.slots import SLOTS
from agent.core.tally import GROUPS, KEYLESS
from agent.proxy import flags
from agent.proxy.cache.lookup import Lookup, start_forward
from agent.proxy.callers import caller_of, first_destination, is_from_pod
from agent.proxy.datapath import RoutePolicy
from agent.proxy.destination import Destination, keyed_draw, take_limits
from agent.proxy.exchange import Exchange, OtherVersion
from agent.proxy.http.forwarding import has_passed_more_than
from agent.proxy.http.gateways import is_local
from agent.proxy.listener_context import EGRESS, INGRESS, KIND_NAMES, ListenerContext, RequestPlan
from agent.proxy.mirror import copy_request
from agent.proxy.plugins.body_checks import BodyChecks
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import RequiredPluginFault
from agent.proxy.plugins.request_run import AwaitedHooks, EndHooks
from agent.proxy.plugins.response_filter import FilteredResponse
from agent.proxy.plugins.text_hooks import is_model_call
from agent.proxy.plugins.verdict import decode_verdict
from agent.proxy.reply import Relayer
from agent.proxy.routing.deadline import deadline_of
from agent.proxy.routing.endpoint import hash_of
from agent.proxy.routing.keys import hash_source
from agent.proxy.routing.state_ids import query_session_of
from agent.proxy.routing.table import RouteTable, RouteTarget
from agent.proxy.shards.relay import (
    can_send_verdict,
    refuse_unless_owner,
    relay,
    rewritten_target,
    slot_to_relay,
    take_over_client,
    try_defer,
    try_relay_on_arrival,
)
from agent.proxy.sink import Failure
from agent.proxy.telemetry import counters
from agent.proxy.telemetry.request_record import RequestRecord, note_lookup
from agent.proxy.tunnel_ports import is_other_port
from agent.proxy.upstream.private_pools import authenticates_connection
from agent.proxy.upstream.sticky import state_id_of

LOOP_MAX: Final = 8
"""A request whose Via header has this agent's pseudonym this many times is looping."""

_NOT_PLAIN: Final = f.CACHE_CONTROL | f.PRAGMA | f.RANGE | f.CONDITIONAL | f.WHY | f.EXPECT | f.HOP | f.CONTENT_LENGTH | f.TRANSFER_ENCODING
_PLAN_VARIES: Final = _NOT_PLAIN | f.UPGRADE
"""Headers that can give requests with the same request line and authority different plans."""
PLANS_MAX: Final = 2048
PLAN_LINE_BYTES_MAX: Final = 512
_LOOKUP: Final = Lookup()


def plan_for(listener_context: ListenerContext, head: RequestHead) -> RequestPlan:
    """Return the request's plan under the listener's route table, memoized on the head."""
    plan = head.memo
    if head.memo_of is listener_context.table and isinstance(plan, RequestPlan):
        return plan
    if head.method == b"CONNECT":
        return _tunnel_plan(listener_context, head)
    table = listener_context.table
    if listener_context.plans_of is not table or len(listener_context.plans) + len(listener_context.host_plans) >= PLANS_MAX:
        listener_context.plans = {}
        listener_context.host_plans = {}
        listener_context.plans_of = table
        listener_context.plans_authority = head.authority
    known = listener_context.host_plans.get(head.authority)
    if known is None:
        known = _plan_by_line(listener_context, head)
    head.prefix = b""
    head.memo = known
    head.memo_of = table
    return known


def _plan_by_line(listener_context: ListenerContext, head: RequestHead) -> RequestPlan:
    # No field but the host affects the plan of a POST, which never reads the cache.
    simple = head.method == b"POST" or (
        not head.flags & _PLAN_VARIES and head.minor == 1 and (not head.flags & f.CONNECTION or head.options is KEEP_ALIVE_ONLY)
    )
    if not simple or listener_context.table.by_fields or len(head.line) > PLAN_LINE_BYTES_MAX:
        return _plan(listener_context, head)
    # The parser has already hashed the request line, so the first authority seen uses that alone as its key.
    key = head.line if head.authority == listener_context.plans_authority else b"%b %b" % (head.line, head.authority)
    if head.flags & f.SITE and listener_context.plans_have_keys:
        key += site_key_suffix(head)
    plan = listener_context.plans.get(key)
    if plan is None:
        plan = _plan(listener_context, head)
        if listener_context.plans_have_keys or not plan.cacheable:
            listener_context.plans[key] = plan
        else:
            listener_context.plans_have_keys = True
    return plan


def _tunnel_plan(listener_context: ListenerContext, head: RequestHead) -> RequestPlan:
    """The plan of a CONNECT. Never memoised, because it depends on the service's current endpoints."""
    if listener_context.kind == INGRESS:
        return RequestPlan(None, None)  # a tunnel would bypass routes, limits and plugins
    plan = _plan_toward(listener_context, head, listener_context.table.match(head))
    if plan.target is not None and listener_context.kind == EGRESS and listener_context.path.unmatched_pass:
        if is_other_port(head.authority.decode("latin-1"), plan.target, listener_context.table, listener_context.path.clusters):
            return RequestPlan(None, None)
    return plan


def _plan(listener_context: ListenerContext, head: RequestHead) -> RequestPlan:
    routes = listener_context.table.service_of(head.authority.decode("latin-1"))
    plan = _plan_toward(listener_context, head, routes.match(head) if routes is not None else None)
    if routes is not None and not routes.routes and plan.policy is not None and not plan.policy.cache.enabled:
        listener_context.host_plans[head.authority] = plan
    return plan


def _plan_toward(listener_context: ListenerContext, head: RequestHead, target: RouteTarget | None) -> RequestPlan:
    path = listener_context.path
    policy: RoutePolicy | None = None
    if target is not None and target.split is None:
        policy = path.policy_for(target, target.service)
    plan = RequestPlan(target, policy)
    if target is None or policy is None:
        return plan
    cache = policy.cache
    if cache.enabled and not head.has_body and may_lookup(head):
        suffix = path.key_suffix(policy)
        if policy.key_suffix is None:
            return plan  # `dispatch` builds the key of each request
        plan.cacheable = True
        plan.key = primary_key(target.service + target.key_space, head, cache) + suffix
        plan.plain = (
            head.method == b"GET"
            and head.minor == 1
            and head.keep_alive
            and not head.flags & _NOT_PLAIN
            and listener_context.authorizer is None
            and not target.limits
            and target.fault is None
            and target.response_edits is None
            and target.redirect is None
            and target.direct is None
            and not target.mirrors
            and cache.prefetch is None
            and not path.plugins.sees_requests
            and not path.plugins.response_hooks
        )
    return plan


def prepare(exchange: Exchange) -> None:
    """Set up a new exchange of either HTTP version for `run`."""
    connection = exchange.connection
    head = exchange.head
    started = exchange.started
    path = exchange.path
    if head.flags & f.SHARD or connection.relayer is not None:
        head = exchange.head = take_over_client(connection, head, path.owned_shards)
    if connection.listener_context.kind == INGRESS:
        caller = connection.caller_counters()
        caller.open += 1
        exchange.caller = caller
    peer = connection.peer
    if peer is not None and connection.listener_context.authorizer is not None:
        head = exchange.head = peer.stamp(head)
        exchange.plan = plan_for(connection.listener_context, head)  # routes and cache keys may use the header
        exchange.policy = exchange.plan.policy
    if path.unmatched_pass and _is_for_other_port(exchange):
        exchange.plan = RequestPlan(None, None)
        exchange.policy = None
    if head.flags & f.AUTHORIZATION and authenticates_connection(head):
        connection.make_private()
    if path.records_requests:
        exchange.record = RequestRecord(head, connection.listener_context.table, started)
        if path.tracer is not None:
            path.tracer.begin(exchange.record)
    if head.flags & f.WHY and path.why.header and not head.upgrade and head.method != b"CONNECT":
        if head.get(b"x-pilotfish-why") == b"1":
            exchange.respond_with_explanation()
    if head.flags & f.REQUEST_ID:
        exchange.request_id = head.get(b"x-request-id") or b""


def _is_for_other_port(exchange: Exchange) -> bool:
    """Whether the client chose a port of a claimed host that is not the service's. A direct call's port is only the agent's own."""
    head, target, context = exchange.head, exchange.plan.target, exchange.listener_context
    is_chosen = head.absolute or exchange.connection.original_destination is not None
    if target is None or not is_chosen or context.kind == INGRESS or head.method == b"CONNECT":
        return False
    try:
        port = read_port(head.authority, 80)[1]
    except BadMessage:
        return False
    if port == 80 or any(port == own[1] for own in context.own_addresses):
        return False
    return is_other_port(head.authority.decode("latin-1"), target, context.table, exchange.path.clusters, is_tunnel=False)


def run(exchange: Exchange) -> None:
    """Run the request through the pipeline's layers."""
    relayer = exchange.connection.relayer
    if relayer is not None and try_defer(exchange, relayer):
        return
    authorizer = exchange.listener_context.authorizer
    if authorizer is not None:
        peer = exchange.connection.peer
        if peer is None or not authorizer.admits_request(peer, exchange.head):
            exchange.fail(Failure(403, flags.DENIED, "the caller is not authorized"))
            return
    path = exchange.path
    if not path.overload.admits_request(path.in_flight, len(path.connections), path.now):
        exchange.keep = False
        exchange.fail(Failure(503, flags.OUT_OF_MEMORY, flags.MEANING[flags.OUT_OF_MEMORY], 1.0))
        return
    if exchange.plan.target is None and _try_await_discovery(exchange):
        return
    if path.owned_shards is not None and (_try_follow_verdict(exchange, relayer) or try_relay_on_arrival(exchange, path.owned_shards)):
        return
    if path.plugins.sees_requests:
        _run_plugins(exchange)
    else:
        _route(exchange, None)


def _route(exchange: Exchange, decision: Decision | None) -> None:
    """Run the layers that follow the plugins."""
    path = exchange.path
    target = _route_or_reject(exchange)
    if target is None or _reject_loop(exchange):
        return
    policy = exchange.plan.policy
    if policy is None or decision is not None or target.mirrors:
        policy = _move(exchange, policy or path.policy_for(target, target.service), decision)
        if policy is None:
            return
        target = policy.target
    else:
        exchange.count_for(policy)
        if _try_configured_answer(exchange, target) or (len(target.limits) > 0 and _rate_limited(exchange, target)):
            return
    if not _try_inject_fault(exchange, target, policy):
        dispatch(exchange, target, policy)


def _move(exchange: Exchange, policy: RoutePolicy, decision: Decision | None) -> RoutePolicy | None:
    """Follow a plugin's choice or a split, and start any copies. Returns None if the request has been answered."""
    first = first_destination(exchange, policy, decision)
    chosen: str = first.decision.service
    if policy.target.rewrite is not None and not exchange.follows_verdict():
        first.check_rewrite()
        first.origin.decision = first.decision
    destination = first
    if first.refusal is None:
        destination = first.move_to(chosen, inherits=True) if chosen else _follow_split(exchange, first)
    exchange.count_for(destination.policy)
    target = destination.policy.target
    if target.redirect is not None or target.direct is not None:
        _answer_from_route(exchange, first, target)
        return None
    if first.decision.edits is not None and _try_relay_after_plugins(exchange, first, destination):
        return None
    refusal = exchange.go_to(destination)
    if refusal is not None:
        exchange.on_failed(refusal)
        return None
    if (first.decision.wants or policy.target.mirrors) and not exchange.follows_verdict():
        copy_request(exchange, first, destination, policy.target.mirrors)
    return destination.policy


def _try_relay_after_plugins(exchange: Exchange, first: Destination, destination: Destination) -> bool:
    """Relay a request whose key a plugin has supplied. That precedes the limits, so that they count it once, at its owner."""
    use, slot = destination.policy.shards, slot_to_relay(exchange, destination)
    if use is None or slot < 0:
        return False
    if can_send_verdict(exchange):  # copies need the plugins too
        refusal = exchange.limit_body(destination.decision.body_bytes_max)
        if refusal is not None:
            exchange.fail(refusal)
            return True
        copy_request(exchange, first, destination, first.policy.target.mirrors)
    relay(exchange, use, slot, destination)
    return True


def _try_follow_verdict(exchange: Exchange, relayer: Relayer | None) -> bool:
    """Apply the results of a relayer's plugins. Returns False if this agent must run its own."""
    if relayer is None or not relayer.verdict:
        return False
    plan, verdict = exchange.plan, decode_verdict(relayer.verdict)
    if verdict is not None:
        decision: Decision = verdict.replay(_hook_input(exchange, {}), exchange.path.plugins.loaded)
        decision.service = "application"  # the relayer has followed any split
        _match_again(exchange, decision, decision.service)
        route = exchange.plan.target
        if route is not None and rewritten_target(route, exchange.head) == verdict.target:
            shares = [share for share in route.shares if share.destinations == [decision.service]]
            if shares:
                exchange.plan = RequestPlan(shares[0], None)
            exchange.head = decision.head
            _route(exchange, decision)
            return True
    exchange.plan = plan
    relayer.verdict = b""
    return False


def _follow_split(exchange: Exchange, first: Destination) -> Destination:
    """During a rollout, a request for a session goes to the version that has the session."""
    path, target = exchange.path, first.policy.target
    old, new = target.service, path.shifted_to.get(target.service, "")
    if not new or target.destinations != [old, new]:
        return first.follow_split()
    head: RequestHead = first.decision.head
    session = state_id_of(head, first.policy.cluster) or query_session_of(head)
    if not session and not first.policy.cluster.reads_prompts:  # a model call's body may name a stored response
        return first.follow_split()
    for name in (old, new):
        if session and path.clusters[name].state_owners().address_of(session):
            return first.move_to(name, inherits=True)
    destination = first.follow_split()
    other = new if destination.policy.cluster.name == old else old
    exchange.other_version = OtherVersion(first, other, partial(_try_version, exchange, first, other))
    return destination


def _try_version(exchange: Exchange, first: Destination, name: str, body: list[bytes]) -> None:
    """Send a request that no endpoint has processed to another service."""
    exchange.other_version = None
    exchange.forward = None
    exchange.held_body = body
    destination = first.move_to(name, inherits=True)
    refusal = exchange.go_to(destination)
    if refusal is not None:
        exchange.on_failed(refusal)
    else:
        dispatch(exchange, destination.policy.target, destination.policy)


def _answer_from_route(exchange: Exchange, first: Destination, target: RouteTarget) -> None:
    """Send a route's own response. Unless that is a refusal, plugins still get the body."""
    refusal = exchange.limit_body(first.decision.body_bytes_max)
    if refusal is not None:
        exchange.fail(refusal)
        return
    if first.decision.wants and first.refusal is None and not target.denies():
        copy_request(exchange, first, first, ())
    exchange.preflight_only = first.decision.preflight_only
    _try_configured_answer(exchange, target)


def dispatch(exchange: Exchange, target: RouteTarget, policy: RoutePolicy) -> None:
    """Send a cacheable request to the cache lookup, and any other to the upstream."""
    if exchange.over:
        return
    head = exchange.head
    if head.flags & f.DEADLINE:
        left_s = deadline_of(head)
        if left_s is not None and left_s <= 0.0:
            exchange.fail(Failure(504, flags.DEADLINE, "the request arrived after its deadline"))
            return
        if left_s is not None:
            exchange.deadline = exchange.path.now + left_s
    if policy.cluster.in_flight >= policy.priority_from:
        exchange.priority = _priority(head, policy)
    if policy.hash_on:
        if policy.shards is None:
            exchange.hash_key = _hash_key(exchange, policy.hash_on)
        elif refuse_unless_owner(exchange, policy.shards):
            return
    if policy.counters.tally is not None:
        exchange.key_group = _key_group(exchange, policy)
    if target.rewrite is not None and exchange.rewritten is None:
        exchange.rewritten = target.rewrite.apply(head.target, head.authority)
    if head.method == b"CONNECT":
        start_forward(exchange, policy)
        return
    if exchange.connection.private is not None:
        _bypass_cache(exchange, target, policy)
        return
    plan = exchange.plan
    if plan.cacheable and plan.policy is policy and not exchange.cache_suffix:
        _LOOKUP.run(exchange, policy)
        return
    if policy.cache.enabled:
        if not head.has_body and may_lookup(head):
            # A split or plugin changed the service or key, so the head's shared plan does not apply.
            request_plan = RequestPlan(target, policy)
            request_plan.cacheable = True
            suffix = exchange.path.key_suffix(policy) + exchange.cache_suffix
            request_plan.key = primary_key(policy.key_prefix, head, policy.cache) + suffix
            exchange.plan = request_plan
            _LOOKUP.run(exchange, policy)
            return
        _note_bypass(exchange, "bypass" if head.method == b"GET" or head.method == b"HEAD" else "method", "RFC 9111 4")
    start_forward(exchange, policy)


def _bypass_cache(exchange: Exchange, target: RouteTarget, policy: RoutePolicy) -> None:
    """Forward a request on an authenticated connection, whose response may depend on the user although no header names one."""
    exchange.plan = RequestPlan(target, policy)
    if policy.cache.enabled:
        _note_bypass(exchange, "connection-auth", "RFC 4559 6")
    start_forward(exchange, policy)


def _note_bypass(exchange: Exchange, reason: str, section: str) -> None:
    exchange.outcome = counters.BYPASS
    exchange.miss_reason = reason
    fwd = b"method" if reason == "method" else b"bypass"
    exchange.cache_status = cache_status.forwarded(fwd, 0, stored=False, joined=False, miss_reason=reason)
    if exchange.record is not None:
        note_lookup(exchange.record, exchange.started, miss_reasons.MEANING[reason], section)


def _try_await_discovery(exchange: Exchange) -> bool:
    """Route a request that would be passed through to the Kubernetes Service at its destination. The Host of an intercepted request is
    ignored, because a client that dials one pod must reach that pod."""
    path, listener_context, head = exchange.path, exchange.listener_context, exchange.head
    discover = path.discover
    if discover is None or listener_context.kind == INGRESS or head.method == b"CONNECT":
        return False
    address = exchange.connection.original_destination
    if address is None:
        if not path.unmatched_pass or not head.authority or not is_local(exchange.connection.client):
            return False
        try:
            address = read_port(head.authority, 80)
        except BadMessage:
            return False
    destination = discover(address[0], address[1], partial(_after_discovery, exchange))
    if destination is None:
        return True
    routes = path.table.services.get(destination.service)
    if routes is not None:
        exchange.plan = _plan_toward(listener_context, head, routes.match(head))
        if exchange.record is not None:
            exchange.record.table = path.table
            exchange.record.discovered = routes.name
    return False


def _after_discovery(exchange: Exchange) -> None:
    if not exchange.over:
        exchange.path.clock()
        run(exchange)


def _run_plugins(exchange: Exchange) -> None:
    """Run the request hooks, and then the remaining layers. Only an async hook makes that wait."""
    plugins = exchange.path.plugins
    decision = Decision(exchange.head)
    if exchange.path.owned_shards is not None:
        decision.edits = []
    state: dict[str, Any] = {}
    exchange.plugin_state = state
    given = _hook_input(exchange, state)
    if plugins.end_hooks:
        exchange.end_hooks = EndHooks(exchange, decision, given)
    try:
        plugins.remove_forged_headers(decision, given)
        if decision.head is not exchange.head:
            exchange.head = decision.head
            _match_again(exchange, decision, given.service)
            given = _hook_input(exchange, state)
        awaits = plugins.awaits or (plugins.sees_text and is_model_call(given))
        suspended = None if awaits else plugins.decide(decision, given, exchange.record)
        if awaits or suspended is not None:
            proceed = partial(_after_waiting, exchange, decision, given.service, exchange.listener_context.table)
            AwaitedHooks(exchange, decision, given, proceed, suspended)
            return
    except RequiredPluginFault as fault:
        exchange.fail(Failure(500, flags.PLUGIN, str(fault)))
        return
    _apply_decision(exchange, decision, given.service)


def _after_waiting(exchange: Exchange, decision: Decision, service: str, table: RouteTable) -> None:
    """A reload may have replaced the routes meanwhile. The request stays with the service for which the plugins have judged it."""
    context = exchange.listener_context
    if context.table is not table and exchange.plan.target is not None and decision.answer is None:
        routes = context.table.services.get(service) or exchange.path.table.services.get(service)
        target = routes.match(exchange.head) if routes is not None else None
        if target is None:
            exchange.fail(Failure(503, flags.NO_ROUTE, f"the request's route to {service} is no longer configured"))
            return
        exchange.plan = _plan_toward(context, exchange.head, target)
    if decision.body is not None and decision.is_body_replaced:
        if decision.edits is not None and not can_send_verdict(exchange):
            decision.client_body = exchange.held_body
        exchange.held_body = [decision.body]
    decision.body = None
    _apply_decision(exchange, decision, service)


def _apply_decision(exchange: Exchange, decision: Decision, service: str) -> None:
    if decision.answer is not None:
        status, fields, body = decision.answer
        exchange.detail = decision.reason
        exchange.answer(status, fields, body, flags.PLUGIN)
        return
    if len(decision.body_checks) > 0 and not _start_body_checks(exchange, decision):
        return
    if decision.filters:
        if exchange.head.upgrade or exchange.head.method == b"CONNECT":
            exchange.fail(Failure(501, flags.PLUGIN, "a plugin filters this response, and cannot filter a WebSocket or tunnel"))
            return
        decision.ask_for_filterable_response()
        exchange.body_filter = FilteredResponse(exchange, decision.filters)
    if decision.head is not exchange.head:
        exchange.head = decision.head
        _match_again(exchange, decision, service)
    _route(exchange, decision)


def _start_body_checks(exchange: Exchange, decision: Decision) -> bool:
    """Return whether the plugins admit the part of the body that has already arrived."""
    checks = BodyChecks(decision)
    exchange.body_check = checks.admits
    return all(checks.admits(exchange, piece) for piece in exchange.held_body)


def _hook_input(exchange: Exchange, state: dict[str, Any]) -> HookInput:
    context, connection, head = exchange.listener_context, exchange.connection, exchange.head
    plugins, target = exchange.path.plugins, exchange.plan.target
    service = target.service if target is not None else ""
    if target is None and plugins.header_owners and context.table.by_fields and head.method != b"CONNECT":
        routes = context.table.service_of(head.authority.decode("latin-1"))  # a verified header may yet select a route
        service = routes.name if routes is not None else ""
    route = target.route if target is not None else ""
    is_inbound = context.kind == INGRESS or service in plugins.inbound_services
    given = HookInput(head, connection.client, service, route, KIND_NAMES[context.kind], state)
    given.outbound = plugins.has_ingress and not is_inbound and is_from_pod(exchange)
    given.internal = connection.is_internal
    given.route_target = target
    return given


def _match_again(exchange: Exchange, decision: Decision, service: str) -> None:
    """Choose the route and the cache key by the verified headers, instead of the client's copies."""
    context, plan = exchange.listener_context, exchange.plan
    routes = context.table.services.get(service)
    if not decision.owned or routes is None:
        return
    if context.table.by_fields or (plan.policy is not None and len(plan.policy.cache.key_headers) > 0):
        head: RequestHead = decision.routed_head()
        exchange.plan = _plan_toward(context, head, routes.match(head))


def _route_or_reject(exchange: Exchange) -> RouteTarget | None:
    """Return the request's route, or a passthrough one. If there is neither, send an error and return None."""
    if exchange.plan.target is not None:
        return exchange.plan.target
    plan = _pass_target(exchange)
    if plan is not None:
        return plan.target
    if not exchange.over:
        head = exchange.head
        authority = head.authority.decode("latin-1")
        claimed = exchange.listener_context.table.service_of(authority)
        subject = f"no route of service {claimed.name}" if claimed is not None else "no service"
        text = f"{subject} matches host {authority or '(none)'} with path {head.path.decode('latin-1')}"
        exchange.fail(Failure(404, flags.NO_ROUTE, text))
    return None


def _pass_target(exchange: Exchange) -> RequestPlan | None:
    """Return the passthrough plan for an unmatched request's authority or original destination, if permitted.

    Ingress requests may only reach the application, never local-only addresses such as the admin port.
    """
    listener_context = exchange.listener_context
    path = exchange.path
    original = exchange.connection.original_destination
    if listener_context.kind == INGRESS and exchange.head.method == b"CONNECT":
        return None  # the application would take the tunnel's bytes for requests that the agent has checked
    if original is not None:
        if original in listener_context.own_addresses:
            exchange.fail(Failure(508, flags.LOOP, "the connection was made to the agent's own listener"))
            return None
        host, port = original
    elif path.unmatched_pass and listener_context.kind != INGRESS and exchange.head.authority:
        try:
            host, port = read_port(exchange.head.authority, 80)
        except BadMessage as error:
            exchange.fail(Failure(error.status, flags.DOWNSTREAM_PROTOCOL_ERROR, error.reason))
            return None
        if (host, port) in listener_context.own_addresses:
            exchange.fail(Failure(508, flags.LOOP, "the request names the agent's own listener as its destination"))
            return None
        if port in path.local_ports and not is_local(exchange.connection.client):
            exchange.fail(Failure(403, flags.NO_ROUTE, f"port {port} is reserved for local operators and applications"))
            return None
    else:
        return None
    policy = path.passthrough.policy(host, port, exchange.connection.client, listener_context.kind == INGRESS)
    exchange.plan = RequestPlan(policy.target, policy)
    return exchange.plan


def _reject_loop(exchange: Exchange) -> bool:
    """Send 508 to a request that is looping, and return whether it was."""
    if exchange.head.flags & f.VIA and has_passed_more_than(LOOP_MAX, exchange.head, exchange.path.headers.via):
        exchange.fail(Failure(508, flags.LOOP, f"the request has passed this agent more than {LOOP_MAX} times"))
        return True
    return False


def _try_configured_answer(exchange: Exchange, target: RouteTarget) -> bool:
    if target.redirect is not None:
        status, fields, body = target.redirect_response(exchange.head)
    elif target.direct is not None:
        status, fields, body = target.direct
    else:
        return False
    edits = target.response_edits
    exchange.answer(status, fields if edits is None else edits.apply_to_pairs(fields), body)
    return True


def _rate_limited(exchange: Exchange, target: RouteTarget) -> bool:
    refusal = take_limits(target.limits, exchange.head, exchange.connection.client, exchange.path.now, exchange.record)
    if refusal is not None:
        exchange.fail(refusal)
    return refusal is not None


def _try_inject_fault(exchange: Exchange, target: RouteTarget, policy: RoutePolicy) -> bool:
    fault = target.fault
    if fault is None:
        return False
    path = exchange.path
    if not fault.applies(exchange.head):
        return False
    abort = fault.abort(path.random_u32())
    delay_s = fault.delay(path.random_u32())
    if exchange.record is not None and (abort or delay_s > 0.0):
        exchange.record.note("fault", abort, delay_s)
    if delay_s > 0.0:
        path.loop.call_later(delay_s, _after_fault, exchange, target, policy, abort)
        return True
    if abort:
        exchange.fail(Failure(abort, flags.FAULT_INJECTED, "fault injected by configuration"))
        return True
    return False


def _after_fault(exchange: Exchange, target: RouteTarget, policy: RoutePolicy, abort: int) -> None:
    if exchange.over:
        return
    exchange.path.clock()
    if abort:
        exchange.fail(Failure(abort, flags.FAULT_INJECTED, "fault injected by configuration"))
    else:
        dispatch(exchange, target, policy)


def _priority(head: RequestHead, policy: RoutePolicy) -> int:
    value = head.get(policy.priority_header)
    if value is None or len(value) != 1 or not value.isdigit():
        return 5
    return value[0] - 48


def _hash_key(exchange: Exchange, hash_on: str) -> int:
    value = hash_source(hash_on, exchange.keyed_head(), caller_of(exchange))
    return hash_of(value) if value else -1


def _key_group(exchange: Exchange, policy: RoutePolicy) -> int:
    """Return the range of slots, or of a split's draws, in which the request's key lies."""
    if policy.shards is not None and exchange.hash_key >= 0:
        return exchange.hash_key * GROUPS // SLOTS
    split_on = policy.counters.tallied_by
    draw = keyed_draw(split_on, exchange.keyed_head(), None, caller_of(exchange)) if split_on else -1
    return draw * GROUPS >> 32 if draw >= 0 else KEYLESS
