"""Finds settings that are well-formed but can match no request, so that they silently do nothing.

They fail `pilotfish check`. An agent only reports them, and starts.
"""

import difflib
import re
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct

from agent.app.config_env import redact_substitutions
from agent.core.identity.policy import ANONYMOUS, pattern_problem
from agent.framework.access_config import AccessConfig
from agent.framework.config import Settings
from agent.hooks import Plugin, Scope
from agent.proxy.routing.config import Match, Route, Service
from agent.proxy.routing.match import host_matches, host_of, shadows
from agent.proxy.routing.path_patterns import PLACEHOLDER

Findings = Iterator[tuple[str, str]]
"""Pairs of a configuration path and a message with the remedy."""

_METHODS: Final = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE", "TRACK")
_DISCOVERED: Final = re.compile(r"[a-z0-9-]+\.[a-z0-9-]+:\d+")
_NOT_A_PATTERN: Final = re.compile(r"[?#^|{<\[\\]|\$\Z|./\.[*+]|\(\.[*+]\)|/:|,\s*/|\s\Z")


def ineffective_settings(settings: Settings, plugins: Sequence[Plugin], *, is_complete: bool = False) -> list[str]:
    """Return a message for each such setting. `plugins` are built from `settings.plugins`.

    Unless `is_complete`, a file without listeners may be for a pod, where the injector adds
    `application` and `discovery`.
    """
    may_be_injected = not is_complete and settings.listen.egress == Settings().listen.egress and not settings.listen.ingress
    found = list(_of_settings(settings))
    for index, plugin in enumerate(plugins):
        found += _of_plugin(settings, plugin, f"plugins[{index}].config", may_be_injected)
    return [redact_substitutions(f"{path}: {message}") for path, message in found]


def _of_settings(settings: Settings) -> Findings:
    hosts = [host.lower() for service in settings.services.values() for host in service.hosts]
    for name, service in settings.services.items():
        yield from _of_service(service, hosts, f"services.{name}")
    if settings.application is not None:
        yield from _of_service(settings.application, ["*"], "application")
    if settings.access is not None:
        yield from _of_grants(settings.access)
    if settings.identity is not None and settings.identity.authorization is not None:
        for index, rule in enumerate(settings.identity.authorization.rules):
            at = f"identity.authorization.rules[{index}]"
            yield from _of_methods(rule.methods, at)
            for path in filter(PLACEHOLDER.search, rule.paths):
                yield f"{at}.paths", f"found {path!r}, which is compared literally; write a prefix that ends in /*"


def _of_plugin(settings: Settings, plugin: Plugin, at: str, may_be_injected: bool) -> Findings:
    for field, message in plugin.ineffective_settings():
        yield f"{at}.{field}", message
    for field, name in plugin.named_services().items():
        yield from _of_service_name(settings, name, f"{at}.{field}", may_be_injected)
    for where, scope in _scopes(getattr(plugin, "config", None), at):
        for name in scope.services:
            yield from _of_service_name(settings, name, f"{where}.services", may_be_injected)
        yield from _of_methods(scope.methods, where)
        for path in scope.paths:
            if (path != "*" and not path.startswith("/")) or _NOT_A_PATTERN.search(PLACEHOLDER.sub("x", path)):
                yield f"{where}.paths", f"found {path!r}, expected /exact, /prefix* or /one/*/segment, without a query or a regex"


def _scopes(value: object, at: str) -> Iterator[tuple[str, Scope]]:
    if isinstance(value, Scope):
        yield at, value
    elif isinstance(value, Struct):
        for field in value.__struct_fields__:
            yield from _scopes(getattr(value, field), f"{at}.{field}")
    elif isinstance(value, tuple | list):
        for index, item in enumerate(value):
            yield from _scopes(item, f"{at}[{index}]")


def _of_service_name(settings: Settings, name: str, at: str, may_be_injected: bool) -> Findings:
    service = settings.services.get(name)
    if service is not None and service.protocol == "tcp":
        yield at, f"found {name!r}, whose connections plugins never see; remove it here, or its `protocol: tcp`"
    if service is not None or name in ("", "passthrough"):  # both stand for requests that match no service
        return
    choices = sorted(settings.services)
    if settings.application is not None or may_be_injected:
        if name == "application":
            return
        choices.insert(0, "`application` (for inbound requests)")
    if settings.discovery.server or may_be_injected:
        if _DISCOVERED.fullmatch(name):
            return
        choices.append("a discovered NAME.NAMESPACE:PORT")
    remedy = f"write {' or '.join(choices)}" if choices else "add it to `services`"
    if name == "application":
        remedy += ", or send inbound requests through the agent with `listen.ingress` or the pod's inbound port"
    yield at, f"found {name!r}, which is no service; {remedy}"


def _of_methods(methods: tuple[str, ...], at: str) -> Findings:
    for method in methods:
        name = method.upper()
        if name in ("ALL", "ANY") or not re.fullmatch(r"[A-Z0-9_-]+", name):
            yield f"{at}.methods", f"found {method!r}, expected one method in each entry; leave `methods` out to match all"
        elif name not in _METHODS and (near := difflib.get_close_matches(name, _METHODS, 1, 0.75)):
            yield f"{at}.methods", f"found {method!r}, which is no HTTP method; write {near[0]}"


def _of_service(service: Service, hosts: list[str], at: str) -> Findings:
    yield from _of_limits_and_cache(service, at)
    for index, route in enumerate(service.routes):
        where = f"{at}.routes[{index}]"
        yield from _of_limits_and_cache(route, where)
        yield from _of_match(route.match, hosts, f"{where}.match")
        for number, earlier in enumerate(service.routes[:index]):
            if shadows(earlier.match, route.match):
                yield where, f"is never reached, because routes[{number}] matches its requests first; move it above that route"
                break


def _of_limits_and_cache(owner: Service | Route, at: str) -> Findings:
    for index, limit in enumerate(owner.rate_limits):
        if limit.key == "header" or limit.key.startswith(("path:", "client:")):
            remedy = "expected header:NAME, client or path; to limit one path, put the limit on a route"
            yield f"{at}.rate_limits[{index}].key", f"found {limit.key!r}, {remedy}"
    for index, override in enumerate(owner.cache.ttl if owner.cache is not None else ()):
        for status in override.status:
            if not 200 <= status <= 599:
                yield f"{at}.cache.ttl[{index}].status", f"found {status}, expected a status from 200 to 599"


def _of_match(match: Match, hosts: list[str], at: str) -> Findings:
    yield from _of_methods(match.methods, at)
    for field, path in (("path", match.path), ("prefix", match.prefix)):
        if "?" in path:
            yield f"{at}.{field}", f"found {path!r}, but a path has no query; use `query`"
        elif "*" in path or PLACEHOLDER.search(path):
            yield f"{at}.{field}", f"found {path!r}, which is compared literally; use a `prefix` without wildcards, or `regex`"
    if re.match(r"\^?(?:\w\w|\\\.)(?![?*{])", match.regex) and "|" not in match.regex:
        yield f"{at}.regex", f"found {match.regex!r}, but it must match the whole path; begin it with / or .*"
    for host in match.hosts:
        name = host_of(host.lower()).removesuffix(".localhost")
        is_claimed = any(host_matches(host_of(pattern), name, host_of(host.lower())) for pattern in hosts)
        if hosts and "*" not in host and not is_claimed:
            yield f"{at}.hosts", f"found {host!r}, which no service receives; add it to the service's `hosts`"


def _of_grants(access: AccessConfig) -> Findings:
    names = {ANONYMOUS, *(token.name for token in access.tokens)}
    for holder, grants in access.grants.items():
        at = f"access.grants.{holder}"
        is_account = holder.startswith("/ns/") and not pattern_problem(holder)
        is_identity = holder.startswith("spiffe://") and "*" not in holder
        if holder not in names and not is_account and not is_identity:
            yield at, "names no caller; write a name from access.tokens, anonymous, a full SPIFFE ID, /ns/NAME/sa/NAME or /ns/NAME/*"
        for index, grant in enumerate(grants):
            if "*" in grant.prefix:
                yield f"{at}[{index}].prefix", f"found {grant.prefix!r}, which is compared literally; end the prefix before the *"
            elif grant.resource == "admin" and grant.prefix[:1] not in ("", "/"):
                yield f"{at}[{index}].prefix", f"found {grant.prefix!r}, expected an admin path, which begins with /"
