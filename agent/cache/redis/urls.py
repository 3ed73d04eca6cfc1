"""Expands `redis://` and `rediss://` URLs in a tier's `nodes` into the tier's other fields, and applies the defaults of L3."""

from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote, urlsplit

DEFAULT_PORT: Final = 6379
L3_DEFAULTS: Final = {"timeout": 1.0, "connect_timeout": 3.0}
"""L3 may be on another continent: a call can take two round trips of 250 ms, and connecting with TLS six."""


def expand_tiers(section: dict[str, Any], environ: Mapping[str, str]) -> list[str]:
    """Expand the `tiers:` section in place. Returns no warnings."""
    for tier in section.values():
        if isinstance(tier, dict):
            expand(tier)
    if isinstance(section.get("l3"), dict):
        section["l3"] = L3_DEFAULTS | section["l3"]
    return []


def expand(tier: dict[str, Any]) -> None:
    """Fields that are already set win. An unusable URL is left for validation to reject, without its credentials."""
    if "nodes" in tier:
        tier["nodes"] = [_address(node, tier) if "://" in node or "@" in node else node for node in tier["nodes"]]


def _address(node: str, tier: dict[str, Any]) -> str:
    try:
        url = urlsplit(node)
        host, port, database = url.hostname, url.port or DEFAULT_PORT, int(url.path.strip("/") or 0)
        if url.scheme not in ("redis", "rediss") or not host or url.query or url.fragment:
            raise ValueError
    except ValueError:
        return "a URL that is not redis[s]://[user:password@]host[:port][/database]"
    for field, value in (("username", unquote(url.username or "")), ("password", unquote(url.password or "")), ("database", database)):
        if value and not tier.get(field):
            tier[field] = value
    if url.scheme == "rediss" and tier.get("tls") is None:
        tier["tls"] = {}
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
