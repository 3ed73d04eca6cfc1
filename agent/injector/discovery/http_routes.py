"""Translates Gateway API HTTPRoutes into the agent's routes. The structs declare exactly the supported fields."""

import re
from collections.abc import Callable, Iterable
from typing import Any, Final, Literal, NamedTuple

import msgspec
from msgspec import Struct

from agent.core.routing.config import Service
from agent.core.routing.table import conflicts
from agent.core.units import quantity
from agent.injector.discovery.objects import HttpRoute

INVALID_BACKEND: Final = "invalid-backend:0"
"""A service without endpoints, which takes the share of unresolved backends."""
_AUTHORIZING_FILTERS: Final = ("ExtensionRef", "ExternalAuth")


class ServicePort(NamedTuple):
    namespace: str
    name: str
    port: int

    def __str__(self) -> str:
        return f"{self.name}.{self.namespace}:{self.port}"


class _Strict(Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    pass


class _Path(_Strict, frozen=True):
    type: Literal["Exact", "PathPrefix"] = "PathPrefix"
    value: str = "/"


class _Header(_Strict, frozen=True):
    name: str
    value: str
    type: Literal["Exact"] = "Exact"


class _Match(_Strict, frozen=True):
    path: _Path = _Path()
    headers: tuple[_Header, ...] = ()
    method: str = ""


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
    status_code: int = 302


class _Filter(_Strict, frozen=True):
    type: Literal["RequestHeaderModifier", "ResponseHeaderModifier", "URLRewrite", "RequestRedirect"]
    request_header_modifier: _HeaderModifier | None = None
    response_header_modifier: _HeaderModifier | None = None
    url_rewrite: _Rewrite | None = None
    request_redirect: _Redirect | None = None


class _BackendRef(_Strict, frozen=True):
    name: str
    group: str = ""
    kind: str = "Service"
    namespace: str = ""
    port: int = 0
    weight: int = 1


class _Timeouts(_Strict, frozen=True):
    request: str = ""
    backend_request: str = ""


class _Rule(_Strict, frozen=True):
    name: str = ""
    matches: tuple[_Match, ...] = ()
    filters: tuple[_Filter, ...] = ()
    backend_refs: tuple[_BackendRef, ...] = ()
    timeouts: _Timeouts = _Timeouts()


class Translation:
    """One HTTPRoute as entries for a service's `routes:`, with what its status must report."""

    def __init__(self, route: HttpRoute, exists: Callable[[ServicePort], bool]) -> None:
        self._route = route
        self._exists = exists
        self.routes: list[dict[str, Any]] = []
        self.backends: set[ServicePort] = set()
        self.unsupported: list[str] = []
        self.unresolved: list[tuple[str, str]] = []
        """Reason and message."""
        for index, rule in enumerate(route.spec.rules):
            try:
                self.routes += self._translate(index, rule)
            except ValueError as error:
                self.unsupported.append(f"spec.rules[{index}]: {str(error).replace('unknown field', 'unsupported field')}")

    def _translate(self, index: int, document: dict[str, Any]) -> list[dict[str, Any]]:
        for kind in _AUTHORIZING_FILTERS:
            if any(isinstance(one, dict) and one.get("type") == kind for one in document.get("filters") or ()):
                self.unresolved.append(("InvalidKind", f"spec.rules[{index}]: the {kind} filter is unsupported, so requests get 500"))
                document = {"matches": document.get("matches", ())}  # dropping the rule would let requests skip the filter
        rule = msgspec.convert(document, _Rule)
        split = [{"service": self._backend(ref), "weight": ref.weight} for ref in rule.backend_refs if ref.weight]
        limits = {"request": rule.timeouts.request, "attempt": rule.timeouts.backend_request}
        common = {
            "name": f"{'/'.join(self._route.key)}#{rule.name or index}",
            "timeouts": {name: quantity(text, "duration") for name, text in limits.items() if text},
        }
        routes: list[dict[str, Any]] = []
        for match in rule.matches or (_Match(),):
            route = {**common, "match": _match(match), **_filters(rule.filters, match)}
            for path, message in conflicts({"": msgspec.convert({"routes": [route]}, Service)}):
                raise ValueError(f"{path.partition('].')[2]}: {message}")
            if "redirect" in route:
                routes.append(route)
            elif any(part["service"] != INVALID_BACKEND for part in split):
                routes.append({**route, "split": split})
            else:
                routes.append({**route, "respond": {"status": 500, "body": f"HTTPRoute {common['name']} has no valid backend\n"}})
        return routes

    def _backend(self, ref: _BackendRef) -> str:
        backend = ServicePort(ref.namespace or self._route.metadata.namespace, ref.name, ref.port)
        if ref.kind != "Service" or ref.group not in ("", "core"):
            self.unresolved.append(("InvalidKind", f"backend {ref.name} is a {ref.kind}, expected a Service"))
        elif not self._exists(backend):
            self.unresolved.append(("BackendNotFound", f"backend {backend} is not a port of a Service with a ClusterIP"))
        else:
            self.backends.add(backend)
            return str(backend)
        return INVALID_BACKEND


def _match(match: _Match) -> dict[str, Any]:
    path = {"path": match.path.value} if match.path.type == "Exact" else {"prefix": match.path.value.rstrip("/") or "/"}
    # The first entry for a name counts. To the agent, a leading `*` or `~` is an operator.
    values = {header.name.lower(): header.value for header in reversed(match.headers)}
    headers = {name: "~" + re.escape(value) if value.startswith(("*", "~")) else value for name, value in values.items()}
    return {**path, "methods": [match.method] if match.method else [], "headers": headers}


def _filters(filters: Iterable[_Filter], match: _Match) -> dict[str, Any]:
    route: dict[str, Any] = {}
    for one in filters:
        for name, edits in (("request_headers", one.request_header_modifier), ("response_headers", one.response_header_modifier)):
            if edits is not None:
                replaced, added = ({header.name: header.value for header in headers} for headers in (edits.set, edits.add))
                route[name] = {"set": replaced, "add": added, "remove": edits.remove}
        if rewrite := one.url_rewrite:
            route["rewrite"] = {"host": rewrite.hostname, **(_rewritten_path(rewrite.path, match) if rewrite.path else {})}
        if redirect := one.request_redirect:
            if redirect.path and redirect.path.type != "ReplaceFullPath":
                raise ValueError("requestRedirect.path supports only ReplaceFullPath")
            path = redirect.path.replace_full_path if redirect.path else ""
            route["redirect"] = {"status": redirect.status_code, "host": redirect.hostname, "scheme": redirect.scheme, "path": path}
    return route


def _rewritten_path(path: _PathModifier, match: _Match) -> dict[str, str]:
    if path.type == "ReplaceFullPath":
        return {"regex": ".+", "substitution": path.replace_full_path.replace("\\", "\\\\")}
    prefix = path.replace_prefix_match.rstrip("/")
    return {"prefix": prefix + "/" if match.path.value == "/" or not prefix else prefix}


def merge_routes(translations: Iterable[Translation]) -> list[dict[str, Any]]:
    """All routes by Gateway API precedence. `translations` are ordered oldest first, which breaks ties."""

    def specificity(route: dict[str, Any]) -> tuple[int, ...]:
        match = route["match"]
        return "path" in match, len(match.get("prefix", "")), len(match["methods"]), len(match["headers"])

    routes = sorted((route for translation in translations for route in translation.routes), key=specificity, reverse=True)
    return [*routes, {"name": "unmatched", "respond": {"status": 404, "body": "no HTTPRoute rule matches\n"}}] if routes else []
