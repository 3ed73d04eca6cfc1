"""Decides which requests the operator has opened on purpose, by an exemption or a rewrite."""

import re

from agent.hooks import RequestView, Scope, any_path, covers_path, resolved_path

_PARAMETERS = re.compile(r";[^/]*+")


def exempts(scope: Scope, request: RequestView) -> bool:
    """Match an exemption literally. A path that servers may read in different ways is never exempt."""
    if not scope.matches(request) or (scope.methods and request.method not in scope.methods):
        return False
    if not scope.paths:
        return True
    is_unambiguous = _PARAMETERS.sub("", request.path) == resolved_path(request.path)
    return is_unambiguous and any_path(scope.paths, request.normalized_path)


def opens_guarded_path(rule: Scope, rewritten: RequestView, original: RequestView, exemptions: list[Scope]) -> bool:
    """Return whether a rewrite leads under a rule by the client's choice, and not by the operator's.

    The operator chooses a guarded path by spelling it out, in the rewrite or in one of the
    request's `exemptions`. The client chooses whatever follows that text.
    """
    named = rewritten.named_path
    published = _exempt_paths(exemptions, rewritten, original)
    for pattern in rule.paths:
        guarded = (pattern,)
        if not covers_path(guarded, rewritten.path):
            continue
        if any(covers_path(guarded, path) for path in (original.path, *published)):
            continue  # the rule has judged the client's path, or an exemption has waived it
        is_named = named != "" and covers_path(guarded, named.removesuffix("*"))
        if not is_named or (_is_alias(named, pattern) and not exemptions):
            return True
    return False


def _is_alias(named: str, pattern: str) -> bool:
    """Return whether a rewrite leads to all of a rule's prefix, which it would leave without effect."""
    if not named.endswith("*") or not pattern.endswith("*"):
        return False
    return pattern.casefold().startswith(named.rstrip("/*").casefold())


def _exempt_paths(exemptions: list[Scope], rewritten: RequestView, original: RequestView) -> list[str]:
    """Return what the rewrite makes of the paths that these exemptions spell out."""
    before, after = original.normalized_path, rewritten.normalized_path
    patterns = [path for scope in exemptions for path in scope.paths if any_path((path,), before)]
    chosen_by_client = [before.removeprefix(pattern.removesuffix("*")) for pattern in patterns]
    return [after.removesuffix(rest) for rest in chosen_by_client if after.endswith(rest)]
