"""Translates Gateway API HTTPRoutes and GRPCRoutes into the agent's routes. The structs declare exactly the supported fields."""

import re
from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec
from msgspec import Meta, Struct

from agent.core.units import quantity
from agent.fleet.injector.discovery.expressions import checked_regex
from agent.fleet.injector.discovery.objects import GrpcRoute, HttpRoute
from agent.proxy.routing.config import Retries, Service
from agent.proxy.routing.table import conflicts

INVALID_BACKEND: Final = "invalid-backend:0"
"""A service without endpoints, which takes the share of unresolved backends."""
_AUTHORIZING_FILTERS: Final = ("ExtensionRef", "ExternalAuth")
ANY: Final = "*"
BACKOFF_GROWTH_MAX: Final = 10
_ALLOW_ORIGIN: Final = "Access-Control-Allow-Origin"
_ALLOW_CREDENTIALS: Final = "Access-Control-Allow-Credentials"


class Cors(Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Routes set only fixed header values, so this refuses the wildcards for which a response must repeat part of the request."""

    allow_origins: tuple[str, ...] = ()
    allow_credentials: bool = False
    allow_methods: tuple[str, ...] = ()
    allow_headers: tuple[str, ...] = ()
    expose_headers: tuple[str, ...] = ()
    max_age: int = 5

    def __post_init__(self) -> None:
        if any(ANY in origin and origin != ANY for origin in self.allow_origins):
            raise ValueError("a wildcard inside an origin is unsupported")
        if self.allow_credentials and ANY in (*self.allow_origins, *self.allow_methods, *self.allow_headers, *self.expose_headers):
            raise ValueError("a wildcard together with allowCredentials is unsupported")


def with_cors(route: dict[str, Any], cors: Cors) -> list[dict[str, Any]]:
    """Express the Gateway API's CORS filter as routes: for each allowed origin, one that answers preflights and one that adds headers.

    The routes that replace `route`, in order. Other origins get no permission, whatever the backend sends.
    """
    origins = (ANY,) if ANY in cors.allow_origins else tuple(_as_browsers_send(origin) for origin in cors.allow_origins)
    preflight_headers = {
        "Access-Control-Allow-Methods": ", ".join(cors.allow_methods),
        "Access-Control-Allow-Headers": ", ".join(cors.allow_headers),
        "Access-Control-Max-Age": str(cors.max_age),
    }
    exposed = {"Access-Control-Expose-Headers": ", ".join(cors.expose_headers)}
    credentials = {_ALLOW_CREDENTIALS: "true"} if cors.allow_credentials else {}
    preflights, requests = [], []
    for origin in origins:
        permission = {_ALLOW_ORIGIN: origin, **credentials}
        preflights.append(_with_headers(_preflight(route, origin), permission | preflight_headers))
        headers = route["match"]["headers"]
        is_matchable = origin == ANY or headers.get("origin", origin) == origin
        if is_matchable:
            match = {**route["match"], "headers": {"origin": origin, **headers}}
            requests.append(_with_headers({**route, "match": match}, permission | exposed))
    refused_preflight = _with_headers(_preflight(route, ANY), {})
    return [*preflights, refused_preflight, *requests, _with_headers(route, {})]


def _as_browsers_send(origin: str) -> str:
    origin = origin.lower()
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")


def _preflight(route: dict[str, Any], origin: str) -> dict[str, Any]:
    """A preflight has the path and query of the request that it announces, but not its method or headers."""
    methods = route["match"]["methods"]
    headers = {"origin": origin, "access-control-request-method": methods[0] if methods else ANY}
    return {"name": route["name"], "match": {**route["match"], "methods": ["OPTIONS"], "headers": headers}, "respond": {"status": 200}}


def _with_headers(route: dict[str, Any], headers: dict[str, str]) -> dict[str, Any]:
    """The route with these response headers, except empty ones, in place of the backend's own permission."""
    rules = route.get("response_headers", {})
    added = dict(rules.get("add", {}))
    vary = next((name for name in added if name.lower() == "vary"), "Vary")
    added[vary] = f"{added[vary]}, Origin" if vary in added else "Origin"
    replaced = {**rules.get("set", {}), **{name: value for name, value in headers.items() if value}}
    removed = [*rules.get("remove", ()), *(name for name in (_ALLOW_ORIGIN, _ALLOW_CREDENTIALS) if name not in replaced)]
    return {**route, "response_headers": {"set": replaced, "add": added, "remove": removed}}


class ServicePort(NamedTuple):
    namespace: str
    name: str
    port: int

    def __str__(self) -> str:
        return f"{self.name}.{self.namespace}:{self.port}"


class _Strict(Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    pass


class _Path(_Strict, frozen=True):
    type: Literal["Exact", "PathPrefix", "RegularExpression", "GrpcPattern"] = "PathPrefix"
    value: str = "/"


class _Header(_Strict, frozen=True):
    name: str
    value: str
    type: Literal["Exact", "RegularExpression"] = "Exact"


class _Match(_Strict, frozen=True):
    path: _Path = _Path()
    headers: tuple[_Header, ...] = ()
    query_params: tuple[_Header, ...] = ()
    method: str = ""


class _GrpcMethod(_Strict, frozen=True):
    type: Literal["Exact", "RegularExpression"] = "Exact"
    service: str = ""
    method: str = ""


class _GrpcMatch(_Strict, frozen=True):
    method: _GrpcMethod = _GrpcMethod()
    headers: tuple[_Header, ...] = ()

    def as_http(self) -> _Match:
        service, method = self.method.service, self.method.method
        if self.method.type == "RegularExpression":
            service, method = (checked_regex(part).removeprefix("^").removesuffix("$") if part else "[^/]+" for part in (service, method))
            return _Match(_Path("GrpcPattern", f"/(?:{service})/(?:{method})"), self.headers)
        if not method:
            return _Match(_Path("PathPrefix", f"/{service}"), self.headers)
        return _Match(
            _Path("Exact", f"/{service}/{method}") if service else _Path("GrpcPattern", f"/[^/]+/{re.escape(method)}"), self.headers
        )


class _HeaderModifier(_Strict, frozen=True):
    set: tuple[_Header, ...] = ()
    add: tuple[_Header, ...] = ()
    remove: tuple[str, ...] = ()


class _PathModifier(_Strict, frozen=True):
    type: Literal["ReplaceFullPath", "ReplacePrefixMatch"]
    replace_full_path: str = ""
    replace_prefix_match: str = ""


class _Rewrite(_Strict, frozen=True):
    hostname: str = ""
    path: _PathModifier | None = None


class _Redirect(_Rewrite, frozen=True):
    scheme: str = ""
    port: int = 0
    status_code: int = 302


class _Reference(_Strict, frozen=True):
    name: str
    group: str = ""
    kind: str = "Service"
    namespace: str = ""
    port: int = 0


class _Fraction(_Strict, frozen=True):
    numerator: int
    denominator: Annotated[int, Meta(gt=0)] = 100


class _Mirror(_Strict, frozen=True):
    backend_ref: _Reference
    percent: int = 100
    fraction: _Fraction | None = None

    def share(self) -> float:
        return self.fraction.numerator / self.fraction.denominator if self.fraction else self.percent / 100


class _HeaderFilter(_Strict, frozen=True):
    type: Literal["RequestHeaderModifier", "ResponseHeaderModifier"]
    request_header_modifier: _HeaderModifier | None = None
    response_header_modifier: _HeaderModifier | None = None


class _Filter(_Strict, frozen=True):
    type: Literal["RequestHeaderModifier", "ResponseHeaderModifier", "URLRewrite", "RequestRedirect", "RequestMirror", "CORS"]
    request_header_modifier: _HeaderModifier | None = None
    response_header_modifier: _HeaderModifier | None = None
    url_rewrite: _Rewrite | None = None
    request_redirect: _Redirect | None = None
    request_mirror: _Mirror | None = None
    cors: Cors | None = None


class _BackendRef(_Reference, frozen=True):
    weight: int = 1
    filters: tuple[_HeaderFilter, ...] = ()


class _Timeouts(_Strict, frozen=True):
    request: str = ""
    backend_request: str = ""


class _Retry(_Strict, frozen=True):
    codes: tuple[int, ...] = ()
    attempts: int = 1
    backoff: str = ""

    def as_retries(self) -> dict[str, Any]:
        retries = {"attempts": self.attempts, "on": ["connect-failure", "reset", "timeout"], "statuses": self.codes}
        if not self.backoff:
            return retries
        base_s = _seconds(self.backoff)
        return {**retries, "backoff_base": base_s, "backoff_max": max(BACKOFF_GROWTH_MAX * base_s, Retries().backoff_max)}


def _seconds(duration: str) -> float:
    """A Gateway API duration has up to four parts, as in ``1m30s``. Raises ValueError."""
    parts = re.findall(r"[0-9]{1,5}(?:h|ms|m|s)", duration)
    if "".join(parts) != duration:
        raise ValueError(f"found {duration[:60]!r}, expected a duration such as 1m30s")
    return sum(quantity(part, "duration") or 0.0 for part in parts)


class _Rule(_Strict, frozen=True):
    name: str = ""
    matches: tuple[_Match, ...] = ()
    filters: tuple[_Filter, ...] = ()
    backend_refs: tuple[_BackendRef, ...] = ()
    timeouts: _Timeouts = _Timeouts()
    retry: _Retry | None = None


class _MatchRoutes(NamedTuple):
    """The routes for one match of a rule, which stay together. Only a CORS filter needs more than one."""

    match: dict[str, Any]
    routes: list[dict[str, Any]]
    path_type: str


class Translation:
    """One route as entries for a service's `routes:`, with what its status must report. `port` is the Service's."""

    def __init__(self, route: HttpRoute, exists: Callable[[ServicePort], bool], port: int = 80) -> None:
        self._port = port
        self._route = route
        self._exists = exists
        self.routes: list[_MatchRoutes] = []
        self.backends: set[ServicePort] = set()
        self.unsupported: list[str] = []
        self.unresolved: list[tuple[str, str]] = []
        """Reason and message."""
        for index, rule in enumerate(route.spec.rules):
            try:
                self.routes += self._translate(index, rule)
            except ValueError as error:
                self.unsupported.append(f"spec.rules[{index}]: {str(error).replace('unknown field', 'unsupported field')}")

    def _translate(self, index: int, document: dict[str, Any]) -> list[_MatchRoutes]:
        is_refused = False
        holders = [one for one in (document, *(document.get("backendRefs") or ())) if isinstance(one, dict)]
        for kind in _AUTHORIZING_FILTERS:
            if any(isinstance(one, dict) and one.get("type") == kind for holder in holders for one in holder.get("filters") or ()):
                self.unresolved.append(("InvalidKind", f"spec.rules[{index}]: the {kind} filter is unsupported, so requests get 500"))
                document = {"matches": document.get("matches", ())}  # dropping the rule would let requests skip the filter
                is_refused = True
        is_grpc = isinstance(self._route, GrpcRoute)
        if is_grpc:
            matches = msgspec.convert(document.get("matches") or (), tuple[_GrpcMatch, ...])
            document = {**document, "matches": [msgspec.to_builtins(match.as_http()) for match in matches]}
        rule = msgspec.convert(document, _Rule)
        name = f"{'/'.join(self._route.key)}#{rule.name or index}"
        kind, status = ("GRPCRoute", 503) if is_grpc else ("HTTPRoute", 500)  # gRPC clients read 503 as UNAVAILABLE
        invalid = {"status": status, "body": f"{kind} {name} has no valid backend\n"}
        split: list[dict[str, Any]] = [
            {"service": self._backend(ref), "weight": ref.weight, **_header_rules(ref.filters)} for ref in rule.backend_refs if ref.weight
        ]
        split = [{**part, "respond": invalid} if part["service"] == INVALID_BACKEND else part for part in split]
        copies = [
            {"service": self._backend(one.request_mirror.backend_ref), "share": one.request_mirror.share()}
            for one in rule.filters
            if one.request_mirror
        ]
        copies = [copy for copy in copies if copy["service"] != INVALID_BACKEND]
        limits = {"request": rule.timeouts.request, "attempt": rule.timeouts.backend_request}
        common = {
            "name": name,
            "timeouts": {limit: _seconds(text) for limit, text in limits.items() if text},
            **({"mirror": copies} if copies else {}),
            **({"retries": rule.retry.as_retries()} if rule.retry is not None else {}),
        }
        reaches_parent = not rule.backend_refs and not is_refused
        cors = next((one.cors for one in rule.filters if one.cors is not None), None)
        routes = []
        for match in rule.matches or (_Match(),):
            route = {**common, "match": _match(match), **_header_rules(rule.filters), **_filters(rule.filters, match, self._port)}
            complete = route if "redirect" in route else {**route, "split": split}
            services = [str(part["service"]) for part in (*split, *copies)]
            _validate([complete], services)
            is_valid = reaches_parent or "redirect" in route or any(part["service"] != INVALID_BACKEND for part in split)
            variants = [complete if is_valid else {**route, "respond": invalid}]
            if cors is not None:
                variants = with_cors(variants[0], cors)
                _validate(variants, services)
            routes.append(_MatchRoutes(route["match"], variants, match.path.type))
        return routes

    def _backend(self, ref: _Reference) -> str:
        backend = ServicePort(ref.namespace or self._route.metadata.namespace, ref.name, ref.port)
        if ref.kind != "Service" or ref.group not in ("", "core"):
            self.unresolved.append(("InvalidKind", f"backend {ref.name} is a {ref.kind}, expected a Service"))
        elif not self._exists(backend):
            self.unresolved.append(("BackendNotFound", f"backend {backend} is not a port of a Service with a ClusterIP"))
        else:
            self.backends.add(backend)
            return str(backend)
        return INVALID_BACKEND


def _validate(routes: list[dict[str, Any]], services: list[str]) -> None:
    """Raises ValueError if an agent would refuse the routes, which may name these services."""
    known = dict.fromkeys(services, Service(endpoints=("backend:80",)))
    for path, message in conflicts({"": msgspec.convert({"routes": routes, "endpoints": ["parent:80"]}, Service), **known}):
        raise ValueError(f"{path.partition('].')[2]}: {message}")


def _match(match: _Match) -> dict[str, Any]:
    path = {"path": match.path.value} if match.path.type == "Exact" else {"prefix": match.path.value.rstrip("/") or "/"}
    if match.path.type in ("RegularExpression", "GrpcPattern"):
        path = {"regex": checked_regex(match.path.value)}
    # The first entry for a name counts.
    headers = {header.name.lower(): _header_condition(header) for header in reversed(match.headers)}
    parameters = {parameter.name: parameter for parameter in reversed(match.query_params)}.values()
    queries = {
        "query": {one.name: one.value for one in parameters if one.type == "Exact"},
        "query_regex": {one.name: checked_regex(one.value) for one in parameters if one.type != "Exact"},
    }
    methods = [match.method] if match.method else []
    return {**path, "methods": methods, "headers": headers, **{kind: values for kind, values in queries.items() if values}}


def _header_condition(header: _Header) -> str:
    """To the agent, a leading `*` or `~` is an operator."""
    if header.type == "RegularExpression":
        return "~" + checked_regex(header.value)
    return "~" + re.escape(header.value) if header.value.startswith(("*", "~")) else header.value


def _header_rules(filters: Iterable[_Filter | _HeaderFilter]) -> dict[str, Any]:
    route: dict[str, Any] = {}
    for one in filters:
        for name, edits in (("request_headers", one.request_header_modifier), ("response_headers", one.response_header_modifier)):
            if edits is not None:
                replaced, added = ({header.name: header.value for header in headers} for headers in (edits.set, edits.add))
                route[name] = {"set": replaced, "add": added, "remove": edits.remove}
    return route


def _filters(filters: Iterable[_Filter], match: _Match, port: int) -> dict[str, Any]:
    route: dict[str, Any] = {}
    for one in filters:
        if rewrite := one.url_rewrite:
            route["rewrite"] = {"host": rewrite.hostname, **(_rewritten_path(rewrite.path, match) if rewrite.path else {})}
        if redirect := one.request_redirect:
            target = {"status": redirect.status_code, "host": redirect.hostname, "scheme": redirect.scheme}
            target["port"] = redirect.port or {"http": 80, "https": 443}.get(redirect.scheme, port)
            if redirect.path is not None:
                full = redirect.path.type == "ReplaceFullPath"
                target |= {"path": redirect.path.replace_full_path} if full else _rewritten_path(redirect.path, match)
            route["redirect"] = target
    return route


def _rewritten_path(path: _PathModifier, match: _Match) -> dict[str, str]:
    if path.type == "ReplaceFullPath":
        return {"regex": ".+", "substitution": path.replace_full_path.replace("\\", "\\\\")}
    prefix = path.replace_prefix_match.rstrip("/")
    return {"prefix": prefix + "/" if match.path.value == "/" or not prefix else prefix}


def merge_routes(translations: Iterable[Translation]) -> list[dict[str, Any]]:
    """All routes by Gateway API precedence. `translations` are ordered oldest first, which breaks ties.

    The API leaves open where regular expressions rank. Here they come between exact paths and prefixes.
    """

    def specificity(group: _MatchRoutes) -> tuple[int, ...]:
        match = group.match
        path = [group.path_type == "Exact", group.path_type == "RegularExpression", len(match.get("prefix", "/")), "regex" in match]
        return *path, len(match["methods"]), len(match["headers"]), len(match.get("query", ())) + len(match.get("query_regex", ()))

    groups = sorted((group for translation in translations for group in translation.routes), key=specificity, reverse=True)
    routes = [route for group in groups for route in group.routes]
    return [*routes, {"name": "unmatched", "respond": {"status": 404, "body": "no HTTPRoute rule matches\n"}}] if routes else []


def for_previous_release(routes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The routes without what an agent of 0.9 does not know, since that would make it ignore the Service's whole policy."""
    readable = [route for route in routes if "query_regex" not in route.get("match", ())]
    return [{name: value for name, value in route.items() if name != "retries"} for route in readable]
