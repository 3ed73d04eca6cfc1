"""Combines the caller lists of a pod, its Namespace and the chart with the rules in an agent's file."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from agent.core.identity.config import Authorization, AuthorizationRule, PodCallers
from agent.core.pod_environment import CALLERS_VARIABLE

_ACCOUNTS: Final = re.compile(r"/\*|/ns/(\*|[a-z0-9-]+/(\*|sa/(\*|[a-z0-9.-]+)))")
"""The patterns that some identity of the form ``/ns/NAMESPACE/sa/ACCOUNT`` matches."""


def why_unmatchable(pattern: str, trust_domain: str, *, has_own_ca: bool) -> str:
    """Why no caller can match a well-formed pattern, or an empty string. Only the operator's own CA can sign other kinds of identity."""
    prefix = f"spiffe://{trust_domain}"
    path = _qualified(pattern, trust_domain).removeprefix(prefix)
    if not path.startswith("/"):
        return f"found {pattern[:80]!r}, expected an identity in the trust domain {trust_domain}"
    if _ACCOUNTS.fullmatch(path) or (has_own_ca and not path.startswith("/ns/")):
        return ""
    return f"found {pattern[:80]!r}, which no identity matches; expected /ns/NAMESPACE/sa/ACCOUNT or /ns/NAMESPACE/*"


def injected_callers(environ: Mapping[str, str]) -> PodCallers | None:
    """The caller lists that the pod had at its admission. Raises msgspec.DecodeError."""
    text = environ.get(CALLERS_VARIABLE)
    return msgspec.json.decode(text, type=PodCallers) if text else None


def covers(outer: str, inner: str, trust_domain: str) -> bool:
    """Whether every caller that matches the pattern `inner` also matches `outer`."""
    outer = _qualified(outer, trust_domain)
    inner = _qualified(inner, trust_domain)
    return inner.startswith(outer[:-1]) if outer.endswith("/*") else inner == outer


def _qualified(pattern: str, trust_domain: str) -> str:
    return f"spiffe://{trust_domain}{pattern}" if pattern.startswith("/") else pattern


def intersection(first: Iterable[str], second: Iterable[str], trust_domain: str) -> tuple[str, ...]:
    """The patterns for the callers that both lists admit. Two patterns either nest or share no caller."""
    common = []
    for one in first:
        for other in second:
            if covers(other, one, trust_domain):
                common.append(one)
            elif covers(one, other, trust_domain):
                common.append(other)
    return tuple(dict.fromkeys(common))


def combined_authorization(own: Authorization | None, callers: PodCallers, trust_domain: str) -> Authorization | None:
    """The rules to enforce. `own` comes from the agent's file. None admits every caller."""
    policy = own
    if callers.allow and (own is None or not callers.is_default):
        own = own or Authorization()
        policy = replace(own, rules=(*own.rules, AuthorizationRule(callers=callers.allow)))
    if callers.limit is None:
        return policy
    if policy is None or policy.dry_run:
        return Authorization(rules=(AuthorizationRule(callers=callers.limit),))
    rules = (replace(rule, callers=intersection(rule.callers, callers.limit, trust_domain)) for rule in policy.rules)
    return Authorization(rules=tuple(rules))
