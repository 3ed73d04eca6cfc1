"""Finds rules and exemptions of the bundled `auth` plugin that miss rewritten or moved requests.

Widening either would change access on a guess, so the operator gets the remedy instead.
"""

from collections.abc import Iterator, Sequence
from typing import Any
from urllib.parse import quote

from agent.core.path_patterns import covers_path
from agent.core.routing.config import Service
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
            for message in _lost_exemptions(config, name, _moves(name, service, canaries)):
                yield f"plugins[{index}].config.exempt", message


def _unguarded_rewrites(auth: Any, name: str, service: Service) -> Iterator[str]:
    scopes = [rule.match for rule in auth.rules if name in (rule.match.services or auth.services or [name])]
    guarded = tuple(path for scope in scopes for path in scope.paths)
    prefixes = [route.match.prefix.rstrip("/") for route in service.routes if route.rewrite is not None]
    rewritten = tuple(prefix + "/" for prefix in prefixes if prefix)  # rules for these name the client's path
    for route in service.routes:
        is_moved = route.split and all(part.service != name for part in route.split)
        if route.rewrite is None or not route.rewrite.prefix or is_moved:
            continue
        base = route.rewrite.prefix.rstrip("/")
        for path in guarded:
            rest = path.removeprefix(base)
            # A route that leads only to guarded paths opens them on purpose.
            is_below = path.startswith(base + "/") and rest.strip("/*") != ""
            alias = route.match.prefix.rstrip("/") + rest
            if is_below and not path.startswith(rewritten) and not covers_path(guarded, quote(alias, safe="/*%")):
                yield f"found no rule for {alias!r}, which {name} rewrites to {path!r}; add it to that rule's `paths`"


def _moves(name: str, service: Service, canaries: list[Any]) -> Iterator[tuple[str, str]]:
    """Yield each service that takes over some of this one's requests, with their path prefix."""
    for route in service.routes:
        if not route.match.regex:
            prefix = route.match.path or route.match.prefix
            yield from ((part.service, prefix) for part in route.split)
    for canary in canaries:
        if name in canary.match.services:
            yield from ((canary.to, path.rstrip("*")) for path in canary.match.paths or ["/"])


def _lost_exemptions(auth: Any, name: str, moves: Iterator[tuple[str, str]]) -> Iterator[str]:
    for to, prefix in dict.fromkeys(moves):
        is_protected = not auth.services or to in auth.services
        is_reserved = any(to in rule.match.services and not rule.match.paths for rule in auth.rules)
        exempt = {service for scope in auth.exempt if _overlaps(scope, prefix) for service in scope.services}
        if is_protected and not is_reserved and name in exempt and to not in exempt:
            remedy = "add it to the exemption's `services`, or reserve it with a rule"
            yield f"found {name!r} without {to!r}, which refuses the exempt requests that it takes over; {remedy}"


def _overlaps(scope: Scope, prefix: str) -> bool:
    return not scope.paths or any_path(scope.paths, prefix) or any(path.startswith(prefix) for path in scope.paths)
