"""Cross-field validation of the `objects:` section."""

import re
from typing import Final

from agent.cache.objects.core import affinity
from agent.cache.objects.core.config import NamespaceConfig, ObjectsConfig
from agent.cache.objects.core.policy import RESERVED, TTL_S_MAX, resolve

NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")


def problems(config: ObjectsConfig) -> list[tuple[str, str]]:
    """Return all errors as (path within the section, message)."""
    found: list[tuple[str, str]] = []
    if config.value_bytes_max > config.size:
        found.append(("value_bytes_max", f"found {config.value_bytes_max}, expected at most objects.size"))
    quotas = sum(space.quota for space in config.namespaces.values())
    if quotas > config.size:
        found.append(("namespaces", f"their quotas total {quotas}, expected at most objects.size, {config.size}"))
    if config.default.quota:
        found.append(("default.quota", "found one, expected none: only a named namespace can have a quota"))
    for name, space in config.namespaces.items():
        if NAME.fullmatch(name) is None:
            found.append((f"namespaces.{name[:80]}", "expected 1 to 64 letters, digits, dots, dashes and underscores"))
        elif name.startswith(RESERVED):
            found.append(
                (f"namespaces.{name}", f"expected a name that does not begin with {RESERVED}: the prefix is reserved for cached responses")
            )
        found.extend((f"namespaces.{name}.{path}", message) for path, message in _space(space))
    found.extend((f"default.{path}", message) for path, message in _space(config.default))
    if config.ahead is not None:
        try:
            re.compile(config.ahead.subject)
        except re.error as error:
            found.append(("ahead.subject", f"found {config.ahead.subject[:80]!r}, expected a regular expression: {error}"))
    return found


def _space(config: NamespaceConfig) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    for field in ("ttl", "stale", "negative"):
        value = getattr(config, field)
        if value is not None and value > TTL_S_MAX:
            found.append((field, f"found {value:g} s, expected at most a year"))
    if config.affinity is not None and not affinity.is_valid(config.affinity):
        found.append(("affinity", f"found {config.affinity[:60]!r}, expected {affinity.EXPECTED}"))
    if config.coherence == "linearizable" and resolve(config).write == "behind":
        found.append(("write", "found behind, expected through or aside where coherence is linearizable"))
    return found
