"""Matches requests to services and routes.

Hosts match first: exact, then the longest ``*.suffix``, then ``*``. The service's routes are then tried in order, with the service itself
as the default. Paths are normalized for matching, so that another spelling cannot bypass a route, but are forwarded unchanged.
"""

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from agent.cache.http.config import CachePolicy
from agent.core.http.errors import BadMessage
from agent.core.http.head import RequestHead
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.routing.buckets import Buckets
from agent.proxy.routing.config import Fault, HeaderRules, RateLimit, Redirect, Rewrite, Route, RouteMirror, Service, Split, takes_requests
from agent.proxy.routing.effective import EffectiveSettings, Scope
from agent.proxy.routing.match import Matcher, host_of, plain_path
from agent.proxy.routing.path_patterns import has_dot_segment, readings
from agent.proxy.routing.ratelimit import Limiter, limiters_for
from agent.proxy.routing.rewrite import Rewriter, redirect_location
from agent.proxy.routing.text_validation import text_conflicts

Answer = tuple[int, list[tuple[bytes, bytes]], bytes]
"""Status, fields and body of a response that needs no upstream."""
_U32 = 4_294_967_296.0


def model_conflicts(name: str, services: Mapping[str, Service], path: str) -> list[tuple[str, str]]:
    """Validate the `model_api` section of a service, and rate limits that count tokens."""
    service = services[name]
    config = service.model_api
    found: list[tuple[str, str]] = []
    for index, route in enumerate(service.routes):
        destinations = [services[part.service] for part in route.split if part.service in services] or [service]
        counted = any(limit.tokens for limit in (*service.rate_limits, *route.rate_limits))
        if counted and any(one.model_api is None for one in destinations):
            found.append((f"{path}.routes[{index}]", "a rate limit on tokens needs `model_api` on each service that serves the route"))
    if config is None:
        if service.endpoints or not service.routes:
            if any(limit.tokens for limit in service.rate_limits):
                found.append((f"{path}.rate_limits", "a rate limit on tokens needs `model_api`"))
        return found
    if service.shards is not None or service.protocol == "tcp":
        found.append((f"{path}.model_api", "cannot be combined with `shards` or `protocol: tcp`"))
    if config.metrics_interval < 0.1:
        found.append((f"{path}.model_api.metrics_interval", f"found {config.metrics_interval:g} s, expected at least 100ms"))
    references = [(f"models.{model}", target) for model, target in config.models.items()]
    if config.fallback:
        references.append(("fallback", config.fallback))
    for field, target in references:
        where = f"{path}.model_api.{field}"
        if target not in services or (field == "fallback" and target == name):
            others = ", ".join(sorted(other for other in services if other != name))
            found.append((where, f"found {target!r}, expected another service" + (f": {others}" if others else "")))
        elif services[target].shards is not None or services[target].protocol == "tcp":
            found.append((where, f"found {target!r}, expected a service without `shards` or `protocol: tcp`"))
        elif not takes_requests(services[target]) and not services[target].routes:
            found.append((where, f"found {target!r}, which has no endpoints"))
    return found


class FaultRule:
    """Fault injection: delays and aborts for a fraction of requests.

    A compiled `Fault`. The caller supplies the random numbers, so a seed reproduces a run.
    """

    def __init__(self, config: Fault) -> None:
        self._header = config.header.lower().encode("latin-1")
        self._delay_s = config.delay
        self._delay_below = int(config.delay_share * _U32)
        self._status = config.abort_status
        self._abort_below = int(config.abort_share * _U32)

    def applies(self, head: RequestHead) -> bool:
        """Return whether the rule applies to this request."""
        return not self._header or head.get(self._header) is not None

    def delay(self, random_u32: int) -> float:
        """Return the delay to inject in seconds, or 0.0."""
        return self._delay_s if random_u32 < self._delay_below else 0.0

    def abort(self, random_u32: int) -> int:
        """Return the status to abort with, or 0."""
        return self._status if random_u32 < self._abort_below else 0


class Splitter:
    """Chooses among services by weight."""

    def __init__(self, services: list[str], weights: list[int]) -> None:
        self._services = services
        total = sum(weights)
        self._bounds: list[int] = []
        so_far = 0
        for weight in weights[:-1]:
            so_far += weight
            self._bounds.append((so_far << 32) // total)

    def pick(self, random_u32: int) -> str:
        return self._services[bisect_right(self._bounds, random_u32)]

    def index(self, random_u32: int) -> int:
        return bisect_right(self._bounds, random_u32)


class RouteTarget:
    """A compiled route. `limits` are the service's rate limiters, and `own` the route's."""

    def __init__(
        self, name: str, route_name: str, service: Service, route: Route | None, limits: list[Limiter], own: Iterable[Limiter] = ()
    ) -> None:
        self.service = name
        self.route = route_name
        self.has_metrics: bool = route is not None and route.name not in ("", name)
        self.key_space = ""
        """Added to the cache key of a route that matches on headers, so that it shares no responses with other routes."""
        self.scope = Scope(name, service, route_name, route)
        self.settings = EffectiveSettings(self.scope, self.scope)
        fault = self.settings.fault
        self.fault = FaultRule(fault) if fault is not None else None
        self.limits = [*limits, *own]
        """The service's limiters, which all its routes share, followed by the route's own."""
        self.request_edits = _edits(service.request_headers)
        self.response_edits = _edits(service.response_headers)
        self._service_request_edits = self.request_edits
        self._service_response_edits = self.response_edits
        self.rewrite: Rewriter | None = None
        self.redirect: Redirect | None = None
        self.direct: Answer | None = None
        self.split: Splitter | None = None
        self.split_on = route.split_on if route is not None else ""
        self.destinations: list[str] = [name]
        """The services that its requests may go to."""
        self.mirrors: tuple[RouteMirror, ...] = route.mirror if route is not None else ()
        self.shares: list[RouteTarget] = []
        """One target for each entry of a split whose entries differ in more than their service."""
        self.share: Split | None = None
        """The entry of a split that this target stands for."""
        self.sole_destination = route.split[0].service if route is not None and len(route.split) == 1 else ""
        self._redirect_prefix: Rewriter | None = None
        if route is None:
            return
        if route.split:
            self.destinations = [split.service for split in route.split]
        self.request_edits = _both(self.request_edits, _edits(route.request_headers))
        self.response_edits = _both(self.response_edits, _edits(route.response_headers))
        if route.rewrite is not None:
            self.rewrite = Rewriter(route.rewrite, route.match.prefix, route.match.path)
        self.redirect = route.redirect
        if route.redirect is not None and route.redirect.prefix:
            self._redirect_prefix = Rewriter(Rewrite(prefix=route.redirect.prefix), route.match.prefix)
        if route.respond is not None:
            response = route.respond
            content_type = response.content_type.encode("latin-1")
            self.direct = (response.status, [(b"Content-Type", content_type)], response.body.encode("utf-8"))
        if route.split:
            self.split = Splitter([part.service for part in route.split], [part.weight for part in route.split])
        if any(part.request_headers or part.response_headers or part.respond for part in route.split):
            for part in route.split:
                alone = replace(route, split=(Split(service=part.service, weight=1),), respond=part.respond)
                share = RouteTarget(name, route_name, service, alone, self.limits)
                share.request_edits = _both(share.request_edits, _edits(part.request_headers))
                share.response_edits = _both(share.response_edits, _edits(part.response_headers))
                share.share = part
                share.sole_destination = self.sole_destination
                self.shares.append(share)

    def next_hops(self, head: RequestHead) -> list[tuple[str, bytes]]:
        """Return each service and path, other than its own, with which the route may pass a request on."""
        services = [self.service, *self.destinations, *[mirror.service for mirror in self.mirrors]]
        model_api = self.scope.service.model_api
        if model_api is not None:
            services.extend(model_api.models.values())
            if model_api.fallback:
                services.append(model_api.fallback)
        paths = [head.path]
        if self.rewrite is not None:
            paths.append(self.rewrite.apply(head.path, b"")[0].partition(b"?")[0])
        return [(service, path) for service in services for path in paths if service != self.service or path != head.path]

    def denies(self) -> bool:
        """Return whether the route refuses every request."""
        return self.direct is not None and self.direct[0] in (401, 403)

    def with_limits(self, more: list[Limiter]) -> RouteTarget:
        """Return a copy of this route that also has these limiters."""
        added = [limiter for limiter in more if limiter not in self.limits]
        copy = RouteTarget(self.service, self.route, self.scope.service, self.scope.route, self.limits, added)
        copy.key_space = self.key_space
        copy.request_edits = self.request_edits
        copy.response_edits = self.response_edits
        copy.share = self.share
        copy.sole_destination = self.sole_destination
        copy.shares = [share.with_limits(more) for share in self.shares]
        return copy

    def served_by(self, route: RouteTarget, inherited: HeaderEdits | None) -> RouteTarget:
        """Return this route with the limits and header rules of another service's route added.

        `inherited` replaces this route's request rules. Those of a split's entry come last. A header
        that this route removes or replaces does not return because both services set it alike.
        """
        joined = self.with_limits(route.limits)
        request, response = route.request_edits, route.response_edits
        if route.service not in route.destinations:  # that route's rules are for yet other services
            request, response = route._service_request_edits, route._service_response_edits
        if request is not None:
            request = request.without(self.overridden_lines())
        if response is not None:
            response = response.without(_overridden(self._service_response_edits, self.response_edits))
        if self.share is not None and self.share.service == route.service:
            request = _overlaid(request, _edits(self.share.request_headers))
            response = _overlaid(response, _edits(self.share.response_headers))
        joined.request_edits = _overlaid(inherited, request)
        joined.response_edits = _overlaid(self.response_edits, response)
        return joined

    def overridden_lines(self) -> frozenset[bytes]:
        """Return the service's request headers that this route removes or replaces."""
        return _overridden(self._service_request_edits, self.request_edits)

    def settings_toward(self, destination: RouteTarget) -> EffectiveSettings:
        """This route's settings, completed by those of the route that serves the request."""
        return self.settings if destination is self else EffectiveSettings(self.scope, destination.scope)

    def key_prefix(self, service: str, destination: RouteTarget) -> str:
        """The start of the cache keys of requests that `destination` serves for this route."""
        return service + self.key_space + ("" if destination is self else destination.key_space)

    def pick_service(self, random_u32: int) -> str:
        """The service that a request goes to: the route's own, or one by the split's weights."""
        return self.split.pick(random_u32) if self.split is not None else self.service

    def redirect_response(self, head: RequestHead) -> Answer:
        """The redirect's status, fields and body."""
        redirect = self.redirect
        assert redirect is not None
        return redirect.status, [(b"Location", redirect_location(redirect, head, self._redirect_prefix))], b""


def _edits(rules: HeaderRules | None) -> HeaderEdits | None:
    return HeaderEdits(rules.set, rules.add, rules.remove) if rules is not None else None


def _both(first: HeaderEdits | None, second: HeaderEdits | None) -> HeaderEdits | None:
    return first.then(second) if first is not None else second


def _overridden(service: HeaderEdits | None, route: HeaderEdits | None) -> frozenset[bytes]:
    """Return the field lines that a service's rules write, and that its route's result lacks."""
    if service is None or route is None or route is service:
        return frozenset()
    kept = {field.line for field in route.written()}
    return frozenset([field.line for field in service.written() if field.line not in kept])


def _overlaid(first: HeaderEdits | None, second: HeaderEdits | None) -> HeaderEdits | None:
    """Combine two services' rules, so that a header which both add is sent once."""
    if first is None or second is None:
        return first or second
    repeated = {field.line for field in second.written()}
    return first.only([field for field in first.written() if field.line not in repeated]).then(second)


class ServiceRoutes:
    """A service's routes in order, ending with the service's default route.

    Rate limits keep their buckets from `before`, so that reloads and rollout steps do not refill them.
    """

    def __init__(self, name: str, service: Service, before: ServiceRoutes | None = None) -> None:
        self.name = name
        self.service = service
        limits = limiters_for(service.rate_limits, before.default.limits if before is not None else [])
        self.default: RouteTarget = RouteTarget(name, name, service, None, limits)
        self.routes_only = bool(service.routes) and not service.endpoints and not service.discovered and service.shards is None
        self.routes: list[tuple[Matcher, RouteTarget]] = []
        for index, route in enumerate(service.routes):
            own = limiters_for(route.rate_limits, before.own_limits(index, route) if before is not None else [])
            target = RouteTarget(name, route.name or f"{name}#{index}", service, route, limits, own)
            if route.match.headers or route.match.query or route.match.query_regex:
                target.key_space = f"#{index}"
            for number, share in enumerate(target.shares):
                share.key_space = f"#{index}.{number}"  # its header rules may change the response
            self.routes.append((Matcher(route.match), target))
        self._restricts = any(target.denies() or len(target.limits) > len(limits) for _, target in self.routes)
        self._limited: dict[tuple[RouteTarget, RouteTarget], RouteTarget] = {}

    def targets(self) -> list[RouteTarget]:
        return [self.default, *[one for _, target in self.routes for one in (target, *target.shares)]]

    def own_limits(self, index: int, route: Route) -> list[Limiter]:
        """Return the limiters of the route with the same match, which is usually at `index`."""
        if route.rate_limits:
            for _, target in self.routes[index : index + 1] + self.routes:
                if target.scope.route.match == route.match:
                    return target.limits[len(self.service.rate_limits) :]
        return []

    def match(self, head: RequestHead) -> RouteTarget | None:
        """Return the matching route, or None if there is none and the service has no endpoints of its own."""
        return self.match_path(head, head.path) if self.routes else self.default

    def match_path(self, head: RequestHead, sent: bytes) -> RouteTarget | None:
        """Match the request as if its path were `sent`."""
        path = plain_path(sent)
        found = None if self.routes_only else self.default
        for matcher, target in self.routes:
            if not matcher.failure(head, path):
                found = target
                break
        return self._restricted(found, head, sent) if self._restricts and found is not None else found

    def _restricted(self, found: RouteTarget, head: RequestHead, path: bytes) -> RouteTarget:
        """Apply the limits or refusal of an earlier route that the request misses only by its spelling.

        Servers resolve dot segments in different ways, so later routes apply too, until each
        reading of such a path has a route.
        """
        is_ambiguous = has_dot_segment(path)
        unrouted = readings(path.decode("latin-1")) if is_ambiguous else []
        is_reached = False
        limited = found
        for matcher, target in self.routes:
            is_reached = is_reached or target is found
            if unrouted:
                unrouted = [form for form in unrouted if matcher.failure(head, form.encode())]
            elif is_reached:
                break
            restricts = target.denies() or len(target.limits) > len(self.default.limits)
            if not restricts or not matcher.covers(head, path) or matcher.is_respelled_by(found.scope.route.match):
                continue
            if target.denies():
                return target
            if (limited, target) not in self._limited:
                self._limited[limited, target] = limited.with_limits(target.limits)
            limited = self._limited[limited, target]
            if not is_ambiguous:
                break
        return limited


class RouteTable:
    """A listener's services, compiled once per configuration.

    Unchanged services are reused from the previous table, `before`, so that a reload does not refill their rate limit buckets.
    """

    def __init__(self, services: Mapping[str, Service], before: RouteTable | None = None) -> None:
        self.services: dict[str, ServiceRoutes] = {}
        self._exact: dict[str, ServiceRoutes] = {}
        self._suffix: dict[str, ServiceRoutes] = {}
        self._any: ServiceRoutes | None = None
        self.by_fields = any(route.match.headers for service in services.values() for route in service.routes)
        """Whether any route matches on headers."""
        self.shaped: list[tuple[str, CachePolicy]] = []
        """The key prefix and policy of each route whose cache keys normalize the query."""
        for name, service in services.items():
            known = before.services.get(name) if before is not None else None
            routes = known if known is not None and known.service == service else ServiceRoutes(name, service, known)
            self.services[name] = routes
            for pattern in service.hosts:
                self._claim(pattern.lower(), routes)
        for routes in self.services.values():
            if routes.service.model_api is not None:
                self.claim_local_names(routes)
            for target in routes.targets():
                self._add_shaped(target)

    def keyed_buckets(self) -> list[Buckets]:
        """Return the tables of the rate limits that grow with traffic, each once."""
        limiters = {limiter for routes in self.services.values() for target in routes.targets() for limiter in target.limits}
        return [limiter.buckets for limiter in limiters if limiter.config.key]

    def claim_local_names(self, routes: ServiceRoutes) -> None:
        """A model service also has its hosts below `.localhost`, since Ollama on loopback refuses most other names."""
        for pattern in routes.service.hosts:
            if "*" not in pattern:
                host, colon, port = pattern.lower().partition(":")
                self._exact.setdefault(f"{host}.localhost{colon}{port}", routes)

    def _add_shaped(self, target: RouteTarget) -> None:
        for name in target.destinations:
            routes = self.services.get(name)
            for destination in [target] if routes is None or name == target.service else routes.targets():
                if target.settings.cache.key_query != "whole" or destination.settings.cache.key_query != "whole":
                    self.shaped.append((target.key_prefix(name, destination), target.settings_toward(destination).cache))

    def destination(self, target: RouteTarget, service: str, head: RequestHead) -> RouteTarget:
        """The route of `service` whose settings a request inherits when a split or a plugin sends it there from `target`."""
        routes = self.services.get(service)
        if routes is None or service == target.service:
            return target
        if routes.routes:
            sent = head.path if target.rewrite is None else target.rewrite.apply(head.target, head.authority)[0].partition(b"?")[0]
            return routes.match_path(head, sent) or routes.default
        return routes.default

    def _claim(self, pattern: str, routes: ServiceRoutes) -> None:
        if pattern == "*":
            self._any = routes
        elif pattern.startswith("*."):
            self._suffix[pattern[2:]] = routes
        else:
            self._exact[pattern] = routes

    def match(self, head: RequestHead) -> RouteTarget | None:
        """Return the request's route, or None if nothing matches."""
        routes = self.service_of(head.authority.decode("latin-1"))
        return routes.match(head) if routes is not None else None

    def service_of(self, authority: str) -> ServiceRoutes | None:
        """The service that claims an authority (lower-case)."""
        found = self._exact.get(authority)
        if found is not None:
            return found
        host = host_of(authority)
        found = self._exact.get(host)
        if found is not None:
            return found
        if self._suffix:
            rest = host
            while True:
                _, dot, rest = rest.partition(".")
                if not dot:
                    break
                found = self._suffix.get(rest)
                if found is not None:
                    return found
        return self._any

    def explain(self, head: RequestHead, service: str = "") -> list[dict[str, Any]]:
        """Return the routes compared, in order, and why each did or did not match. `service` overrides the choice by host."""
        authority = head.authority.decode("latin-1")
        routes = self.services.get(service) if service else self.service_of(authority)
        if routes is None:
            claims = sorted([*self._exact, *(f"*.{suffix}" for suffix in self._suffix)])
            return [{"step": "host", "host": authority, "matched": False, "claims": claims[:50]}]
        steps: list[dict[str, Any]] = [{"step": "host", "host": authority, "matched": True, "service": routes.name}]
        for matcher, target in routes.routes:
            failure = matcher.failure(head, plain_path(head.path))
            steps.append({"step": "route", "route": target.route, "matched": not failure, "why_not": failure})
            if not failure:
                return steps
        why_not = f"{routes.name} has no endpoints of its own" if routes.routes_only else ""
        steps.append({"step": "route", "route": routes.default.route, "matched": not why_not, "why_not": why_not})
        return steps


_PROTECTED_HEADERS = frozenset({"content-length", "transfer-encoding", "connection", "host", "upgrade"})


def conflicts(services: Mapping[str, Service], at: str = "services") -> list[tuple[str, str]]:
    """Return the routing configuration's errors as (config path, message)."""
    found: list[tuple[str, str]] = []
    claimed: dict[str, str] = {}
    for name, service in services.items():
        path = f"{at}.{name}"
        for index, pattern in enumerate(service.hosts):
            lowered = pattern.lower()
            if lowered in claimed and claimed[lowered] != name:
                found.append((f"{path}.hosts[{index}]", f"{pattern!r} is claimed by service {claimed[lowered]!r} too"))
            claimed.setdefault(lowered, name)
        if service.balance.policy in ("ring_hash", "maglev") or (service.balance.policy == "ml_optimized" and service.balance.hash_on):
            found.extend(_hash_conflicts(service.balance.hash_on, f"{path}.balance.hash_on"))
        found.extend(text_conflicts(service, path))
        found.extend(model_conflicts(name, services, path))
        found.extend(_limit_conflicts(service.rate_limits, path))
        for rules, called in ((service.request_headers, "request_headers"), (service.response_headers, "response_headers")):
            found.extend(_edit_conflicts(rules, f"{path}.{called}"))
        for index, route in enumerate(service.routes):
            found.extend(_route_conflicts(route, f"{path}.routes[{index}]", services))
    return found


def _hash_conflicts(hash_on: str, path: str) -> list[tuple[str, str]]:
    if hash_on.partition(":")[0] in ("header", "cookie", "path", "client"):
        return []
    return [(path, f"found {hash_on!r}, expected header:NAME, cookie:NAME, path or client")]


def _limit_conflicts(limits: tuple[RateLimit, ...], path: str) -> list[tuple[str, str]]:
    found = []
    for index, limit in enumerate(limits):
        if limit.key and limit.key.partition(":")[0] not in ("header", "client", "path"):
            found.append((f"{path}.rate_limits[{index}].key", f"found {limit.key!r}, expected header:NAME, client or path"))
        if bool(limit.requests) == bool(limit.tokens):
            found.append((f"{path}.rate_limits[{index}].requests", "expected a number above 0 for exactly one of requests and tokens"))
        if limit.per <= 0:
            found.append((f"{path}.rate_limits[{index}].per", "found 0, expected a duration above 0"))
    return found


def _edit_conflicts(rules: HeaderRules | None, path: str) -> list[tuple[str, str]]:
    if rules is None:
        return []
    found: list[tuple[str, str]] = []
    for part, pairs in (("set", rules.set), ("add", rules.add)):
        for name, value in pairs.items():
            try:
                HeaderEdits({name: value}, {}, ())
            except BadMessage, UnicodeEncodeError:  # their messages include the value, which may be a secret and would be logged
                text = "found an invalid header name, or a value with a line break, a control character or a character above U+00FF"
                found.append((f"{path}.{part}.{name}", f"{text}, expected a legal field"))
    for name in [*rules.set, *rules.add, *rules.remove]:
        if name.lower() in _PROTECTED_HEADERS:
            found.append((f"{path}.{name}", "framing and routing headers are managed by the agent; use rewrite.host for Host"))
    return found


def _route_conflicts(route: Route, path: str, services: Mapping[str, Service]) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    match = route.match
    kinds = [kind for kind in ("path", "prefix", "regex") if getattr(match, kind)]
    if len(kinds) > 1:
        found.append((f"{path}.match", f"found {' and '.join(kinds)}, expected one of path, prefix and regex"))
    for kind in ("path", "prefix"):
        value = getattr(match, kind)
        if value and not value.startswith("/"):
            found.append((f"{path}.match.{kind}", f"found {value!r}, expected it to begin with /"))
    if route.rewrite is not None and route.rewrite.prefix and not match.prefix:
        found.append((f"{path}.rewrite.prefix", "requires match.prefix, which it replaces"))
    if route.redirect is not None and route.redirect.prefix and (route.redirect.path or not match.prefix):
        found.append((f"{path}.redirect.prefix", "requires match.prefix, which it replaces, and excludes redirect.path"))
    for index, mirror in enumerate(route.mirror):
        if mirror.service not in services or not takes_requests(services[mirror.service]):
            found.append((f"{path}.mirror[{index}].service", f"found {mirror.service!r}, expected a service with endpoints"))
    ends = [kind for kind in ("redirect", "respond", "split") if getattr(route, kind)]
    if len(ends) > 1:
        found.append((path, f"found {' and '.join(ends)}, expected at most one of redirect, respond and split"))
    for index, part in enumerate(route.split):
        if part.service not in services:
            known = ", ".join(sorted(services))
            found.append((f"{path}.split[{index}].service", f"found {part.service!r}, expected one of {known}"))
        elif not takes_requests(services[part.service]):
            found.append((f"{path}.split[{index}].service", f"found {part.service!r}, which has no endpoints of its own"))
        found.extend(_edit_conflicts(part.request_headers, f"{path}.split[{index}].request_headers"))
        found.extend(_edit_conflicts(part.response_headers, f"{path}.split[{index}].response_headers"))
    if route.split_on:
        found.extend(_hash_conflicts(route.split_on, f"{path}.split_on"))
    if route.split and not sum(part.weight for part in route.split):
        found.append((f"{path}.split", "all weights are 0"))
    found.extend(_limit_conflicts(route.rate_limits, path))
    for rules, called in ((route.request_headers, "request_headers"), (route.response_headers, "response_headers")):
        found.extend(_edit_conflicts(rules, f"{path}.{called}"))
    return found
