"""Validates configuration strings that are written into HTTP messages or compared with them.

This catches errors at load time that would otherwise fail requests: a space in a rewritten path, a line break in a redirect, or a reference
to a missing regular expression group.
"""

import re
from collections.abc import Iterator
from typing import Final

from agent.proxy.routing.config import Fault, HeaderRules, HealthCheck, Match, Redirect, Rewrite, Route, Service, Split

_TARGET: Final = (re.compile(r"[!\"$-;=?-~]*"), "visible ASCII without # < >")
_PATH: Final = (re.compile(r"(?:/[!\"$-;=?-~]*)?"), "it to begin with /, in visible ASCII without # < >")
_AUTHORITY: Final = (re.compile(r"(?:(?:[0-9A-Za-z._~!$&'()*+,;=%-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?)?"), "host or host:port")
_TOKEN: Final = (re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"), "a token (RFC 9110 section 5.6.2)")
_OPTIONAL_TOKEN: Final = (re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]*"), "a field name, or nothing")
_VALUE: Final = (re.compile(r"[\t\x20-\x7e\x80-\xff]*"), "a field value: no control characters, nothing past U+00FF")
_HOST_PATTERN: Final = (
    re.compile(r"\*|\*\.[0-9A-Za-z._~-]+|(?:[0-9A-Za-z._~-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?"),
    "*, an exact host (a port may follow) or *.suffix",
)
_SCHEME: Final = (re.compile(r"(?:[A-Za-z][0-9A-Za-z+.-]*)?"), "a scheme such as https")

Rule = tuple[re.Pattern[str], str]
Text = tuple[str, str, Rule]
"""The config path, the string and the rule that it must satisfy."""


def text_conflicts(service: Service, path: str) -> list[tuple[str, str]]:
    """Return the service's invalid strings as (config path, message)."""
    found = [(at, f"found {text[:60]!r}, expected {rule[1]}") for at, text, rule in _texts(service, path) if not rule[0].fullmatch(text)]
    found.extend(health_conflicts(service.health, f"{path}.health"))
    if service.dns.refresh <= 0:
        found.append((f"{path}.dns.refresh", "found 0, expected a duration above 0"))
    found.extend(_status(service.fault, path))
    for index, route in enumerate(service.routes):
        found.extend(_regexes(route, f"{path}.routes[{index}]"))
        found.extend(_status(route.fault, f"{path}.routes[{index}]"))
        if route.respond is not None and not 200 <= route.respond.status <= 599:
            found.append((f"{path}.routes[{index}].respond.status", f"found {route.respond.status}, expected 200 to 599"))
    return found


def health_conflicts(check: HealthCheck, path: str) -> list[tuple[str, str]]:
    """Return settings that would make health checks always fail or run without a pause."""
    found = []
    if not _PATH[0].fullmatch(check.path):
        found.append((f"{path}.path", f"found {check.path[:60]!r}, expected {_PATH[1]}"))
    if check.grpc and check.path:
        found.append((f"{path}.grpc", "found both grpc and path, expected one of them"))
    if check.grpc_service and not check.grpc:
        found.append((f"{path}.grpc_service", f"found {check.grpc_service[:60]!r}, expected it only with grpc: true"))
    for name, length_s in (("interval", check.interval), ("timeout", check.timeout)):
        if length_s <= 0:
            found.append((f"{path}.{name}", "found 0, expected a duration above 0"))
    return found


def _status(fault: Fault | None, path: str) -> Iterator[tuple[str, str]]:
    if fault is not None and fault.abort_status and not 200 <= fault.abort_status <= 599:
        yield f"{path}.fault.abort_status", f"found {fault.abort_status}, expected 200 to 599, or 0 for none"


def _texts(service: Service, path: str) -> Iterator[Text]:
    for index, host in enumerate(service.hosts):
        yield f"{path}.hosts[{index}]", host, _HOST_PATTERN
    yield f"{path}.health.host", service.health.host, _AUTHORITY
    yield f"{path}.concurrency.priority_header", service.concurrency.priority_header, _OPTIONAL_TOKEN
    yield from _named(f"{path}.balance.hash_on", service.balance.hash_on)
    yield from _common(service, path)
    for index, route in enumerate(service.routes):
        at = f"{path}.routes[{index}]"
        yield from _common(route, at)
        yield from _named(f"{at}.split_on", route.split_on)
        yield from _match(route.match, f"{at}.match")
        yield from _rewrite(route.rewrite or Rewrite(), f"{at}.rewrite")
        yield from _redirect(route.redirect or Redirect(), f"{at}.redirect")
        if route.respond is not None:
            yield f"{at}.respond.content_type", route.respond.content_type, _VALUE
        for number, part in enumerate(route.split):
            yield from _removed(part, f"{at}.split[{number}]")
            if part.respond is not None:
                yield f"{at}.split[{number}].respond.content_type", part.respond.content_type, _VALUE


def _common(owner: Service | Route, path: str) -> Iterator[Text]:
    for index, limit in enumerate(owner.rate_limits):
        yield from _named(f"{path}.rate_limits[{index}].key", limit.key)
    if owner.fault is not None:
        yield f"{path}.fault.header", owner.fault.header, _OPTIONAL_TOKEN
    yield from _removed(owner, path)


def _removed(owner: Service | Route | Split, path: str) -> Iterator[Text]:
    for rules, called in ((owner.request_headers, "request_headers"), (owner.response_headers, "response_headers")):
        for name in (rules or HeaderRules()).remove:
            yield f"{path}.{called}.remove", name, _TOKEN


def _named(path: str, text: str) -> Iterator[Text]:
    """``header:NAME`` or ``cookie:NAME``."""
    kind, colon, name = text.partition(":")
    if colon and kind in ("header", "cookie"):
        yield path, name, _TOKEN


def _match(match: Match, path: str) -> Iterator[Text]:
    for index, host in enumerate(match.hosts):
        yield f"{path}.hosts[{index}]", host, _HOST_PATTERN
    yield f"{path}.path", match.path, _TARGET
    yield f"{path}.prefix", match.prefix, _TARGET
    for method in match.methods:
        yield f"{path}.methods", method, _TOKEN
    for name, value in match.headers.items():
        yield f"{path}.headers", name, _TOKEN
        if not value.startswith("~"):
            yield f"{path}.headers.{name}", value, _VALUE


def _rewrite(rewrite: Rewrite, path: str) -> Iterator[Text]:
    yield f"{path}.prefix", rewrite.prefix, _PATH
    yield f"{path}.host", rewrite.host, _AUTHORITY
    yield f"{path}.substitution", rewrite.substitution.replace("\\", ""), _TARGET


def _redirect(redirect: Redirect, path: str) -> Iterator[Text]:
    yield f"{path}.host", redirect.host, _AUTHORITY
    yield f"{path}.path", redirect.path, _PATH
    yield f"{path}.prefix", redirect.prefix, _PATH
    yield f"{path}.scheme", redirect.scheme, _SCHEME


def _regexes(route: Route, path: str) -> Iterator[tuple[str, str]]:
    texts = [(f"{path}.match.regex", route.match.regex)]
    texts += [(f"{path}.match.headers.{name}", value[1:]) for name, value in route.match.headers.items() if value.startswith("~")]
    texts += [(f"{path}.match.query_regex.{name}", text) for name, text in route.match.query_regex.items()]
    rewrite = route.rewrite or Rewrite()
    for where, text in [*texts, (f"{path}.rewrite.regex", rewrite.regex)]:
        try:
            re.compile(text.encode("latin-1"))
        except (re.error, UnicodeEncodeError, OverflowError, RecursionError) as error:
            yield where, f"found {text[:60]!r}, expected a regular expression: {error}"
    try:
        re.compile(rewrite.regex.encode("latin-1")).sub(rewrite.substitution.encode("latin-1"), b"")
    except (re.error, IndexError) as error:
        if "group" in str(error) or "escape" in str(error):
            yield (
                f"{path}.rewrite.substitution",
                f"found {rewrite.substitution[:60]!r}, expected references to groups of the regex: {error}",
            )
    except UnicodeEncodeError, OverflowError, RecursionError:
        return
