"""Finds rules and exemptions of the bundled `auth` plugin that miss rewritten or moved requests.

Widening either would change access on a guess, so the operator gets the remedy instead.
"""

from collections.abc import Iterator, Sequence
from typing import Any
from urllib.parse import quote

from agent.core.path_patterns import covers_path
from agent.core.routing.config import Match, Route, Service
from agent.core.routing.match import shadows
from agent.framework.config import Settings
from agent.hooks import Plugin, Scope, any_path


def auth_gaps(settings: Settings, plugins: Sequence[Plugin]) -> Iterator[tuple[str, str]]:
    """Yield the configuration path and the remedy for each gap."""
    bundled = [
        (index, entry.name, plugin.config)
        for index, (entry, plugin) in enumerate(zip(settings.plugins, plugins, strict=False))
        if not entry.path and entry.name in ("auth", "canary")
    ]
    canaries = [canary for _, kind, config in bundled if kind == "canary" for canary in config.canaries]
    services = dict(settings.services)
    if settings.application is not None:
        services["application"] = settings.application
    for index, kind, config in bundled:
        if kind != "auth":
            continue
        for name, service in services.items():
            for message in _unguarded_rewrites(config, name, service):
                yield f"plugins[{index}].config.rules", message
            for message in _lost_exemptions(config, name, service, canaries):
                yield f"plugins[{index}].config.exempt", message


def _unguarded_rewrites(auth: Any, name: str, service: Service) -> Iterator[str]:
    scopes = [rule.match for rule in auth.rules if name in (rule.match.services or auth.services or [name])]
    guarded = tuple(path for scope in scopes for path in scope.paths)
    prefixes = [route.match.prefix.rstrip("/") for route in service.routes if route.rewrite is not None]
    rewritten = tuple(prefix + "/" for prefix in prefixes if prefix)  # rules for these name the client's path
    for route in service.routes:
        if route.rewrite is None or not route.rewrite.prefix or _leaves(route, name):
            continue
        base = route.rewrite.prefix.rstrip("/")
        for path, methods in [(path, scope.methods) for scope in scopes for path in scope.paths]:
            rest = path.removeprefix(base)
            # A route that leads only to guarded paths opens them on purpose.
            is_below = path.startswith(base + "/") and rest.strip("/*") != ""
            alias = route.match.prefix.rstrip("/") + rest
            if not is_below or path.startswith(rewritten) or covers_path(guarded, quote(alias, safe="/*%")):
                continue
            direct = _routes_of(service, path, methods)
            is_for_another = all(_leaves(one, name) for one in direct)
            if route in _routes_of(service, alias, methods) and not is_for_another:
                remedy = "add it to that rule's `paths`, or limit the rule to other `services`"
                yield f"found no rule for {alias!r}, which {name} rewrites to {path!r}; {remedy}"


def _leaves(route: Route, name: str) -> bool:
    return bool(route.split) and all(part.service != name for part in route.split)


def _routes_of(service: Service, pattern: str, methods: tuple[str, ...]) -> list[Route]:
    """Return the routes that may get these requests, including the default but no regex routes."""
    stem = pattern.rstrip("*")
    wanted = Match(path=stem, methods=methods) if stem == pattern else Match(prefix=stem, methods=methods)
    found = []
    for route in (*service.routes, Route()):
        match = route.match
        paths = (match.path,) if match.path else (match.prefix or "/", match.prefix.rstrip("/") + "/*")
        if not match.regex and _overlaps(Scope(paths=paths, methods=match.methods), pattern, methods):
            found.append(route)
        if shadows(match, wanted):
            break
    return found


def _lost_exemptions(auth: Any, name: str, service: Service, canaries: list[Any]) -> Iterator[str]:
    exempt = [(path, scope.methods) for scope in auth.exempt if name in scope.services for path in scope.paths or ["/*"]]
    own_canaries = [canary for canary in canaries if name in canary.match.services]
    lost = set()
    for path, methods in exempt:
        takers = [part.service for route in _routes_of(service, path, methods) for part in route.split]
        takers += [canary.to for canary in own_canaries if _overlaps(canary.match, path, methods)]
        lost |= {to for to in takers if not _is_provided_for(auth, to, path, methods)}
    for to in sorted(lost):
        remedy = "add it to the exemption's `services`, or reserve it with a rule"
        yield f"found {name!r} without {to!r}, which refuses the exempt requests that it takes over; {remedy}"


def _is_provided_for(auth: Any, name: str, path: str, methods: tuple[str, ...]) -> bool:
    """Return whether a service admits such anonymous requests, or is reserved on purpose."""
    is_open = auth.optional or name not in (auth.services or [name])
    is_reserved = any(name in rule.match.services and not rule.match.paths for rule in auth.rules)
    is_exempt = any(name in scope.services and _overlaps(scope, path, methods) for scope in auth.exempt)
    return bool(is_open or is_reserved or is_exempt)


def _overlaps(scope: Scope, pattern: str, methods: tuple[str, ...]) -> bool:
    if scope.methods and methods and set(map(str.upper, methods)).isdisjoint(map(str.upper, scope.methods)):
        return False
    return not scope.paths or any_path(scope.paths, pattern) or any(any_path((pattern,), path) for path in scope.paths)
