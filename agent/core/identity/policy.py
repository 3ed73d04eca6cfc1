"""Matches SPIFFE IDs and evaluates authorization rules."""

import re
from typing import Final

from agent.core.identity.config import Authorization, AuthorizationRule

ANONYMOUS: Final = "anonymous"
_PATTERN: Final = re.compile(r"(?:spiffe://[a-z0-9._-]+)?(?:/[A-Za-z0-9._-]+)*/(?:[A-Za-z0-9._-]+|\*)")
_TRAVERSAL: Final = re.compile(r"(?:[/\\]|%(?:25)?(?:2f|5c))(?:\.|%(?:25)?2e){2}(?![A-Za-z0-9_-])", re.IGNORECASE)
"""A parent segment in any spelling that some server resolves, including ``..;`` and double encoding."""


def pattern_problem(pattern: str) -> str:
    """Why the text is not an identity pattern, or an empty string."""
    if _PATTERN.fullmatch(pattern):
        return ""
    return f"found {pattern[:80]!r}, expected a SPIFFE ID or its path, such as /ns/shop/sa/web or /ns/shop/*"


def _matches(pattern: str, value: str) -> bool:
    return value.startswith(pattern[:-1]) if pattern.endswith("/*") else value == pattern


def identity_matches(pattern: str, identity: str, trust_domain: str) -> bool:
    """`identity` is empty for a caller without mTLS."""
    if not identity:
        return pattern == ANONYMOUS
    return _matches(f"spiffe://{trust_domain}{pattern}" if pattern.startswith("/") else pattern, identity)


def rules_for(policy: Authorization, trust_domain: str, identity: str, port: int) -> list[AuthorizationRule]:
    """The rules that apply to one connection."""
    return [
        rule
        for rule in policy.rules
        if (not rule.ports or port in rule.ports) and any(identity_matches(caller, identity, trust_domain) for caller in rule.callers)
    ]


def allows_everything(rules: list[AuthorizationRule]) -> bool:
    return any(not rule.methods and not rule.paths for rule in rules)


def allows_request(rules: list[AuthorizationRule], method: str, path: str) -> bool:
    """Paths are compared as sent. Servers disagree on normalization, so one with a parent segment matches no `paths`."""
    return any(
        (not rule.methods or method in rule.methods)
        and (not rule.paths or (any(_matches(pattern, path) for pattern in rule.paths) and not _TRAVERSAL.search(path)))
        for rule in rules
    )
