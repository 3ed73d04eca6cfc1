"""Cross-field validation of the `tiers:` section."""

from typing import Final

from agent.cache.redis.config import TierConfig, TiersConfig
from agent.core.host_port import split_address

PREFIX_BYTES_MAX: Final = 64
"""The prefix is part of every key."""
NODES_MAX: Final = 64
TIMEOUT_S: Final = (0.001, 10.0)


def problems(config: TiersConfig) -> list[tuple[str, str]]:
    """Return the errors as (path in the section, message)."""
    found: list[tuple[str, str]] = []
    for name in ("l2", "l3"):
        tier: TierConfig | None = getattr(config, name)
        if tier is not None:
            found.extend((f"{name}.{path}".rstrip("."), message) for path, message in _tier(tier))
    if config.l2 is not None and config.l3 is not None and _location(config.l2) == _location(config.l3):
        found.append(("l3", "is the same Redis, with the same prefix, as l2: expected another"))
    return found


def _location(config: TierConfig) -> tuple[object, ...]:
    return (*sorted(config.nodes), config.master, config.database, config.prefix)


def _tier(config: TierConfig) -> list[tuple[str, str]]:
    found = _nodes(config)
    if config.mode == "sentinel" and not config.master:
        found.append(("master", "is needed with mode: sentinel (what the Sentinels call the primary)"))
    if config.mode != "sentinel":
        for field in ("master", "sentinel_username", "sentinel_password_file"):
            if getattr(config, field):
                found.append((field, f"is set, but mode is {config.mode}: only Sentinels have one"))
    if config.mode == "cluster" and config.database:
        found.append(("database", f"found {config.database}, expected 0: Redis Cluster has only one database"))
    if not config.prefix or len(config.prefix.encode()) > PREFIX_BYTES_MAX or not config.prefix.isprintable():
        found.append(("prefix", f"found {config.prefix[:80]!r}, expected 1 to {PREFIX_BYTES_MAX} printable bytes"))
    if config.sentinel_username and not config.sentinel_password_file:
        found.append(("sentinel_username", "is set, but sentinel_password_file is not"))
    if config.url_file and config.password_file:
        found.append(("url_file", "is set, and so is password_file: use one of them"))
    if config.username and not (config.password_file or config.url_file or config.password):
        found.append(("username", "is set, but password_file is not"))
    for field in ("timeout", "connect_timeout"):
        value = getattr(config, field)
        if not TIMEOUT_S[0] <= value <= TIMEOUT_S[1]:
            found.append((field, f"found {value:g} s, expected 1 ms to {TIMEOUT_S[1]:g} s"))
    if config.tls is not None and bool(config.tls.certificate) != bool(config.tls.key):
        missing = "key" if config.tls.certificate else "certificate"
        found.append((f"tls.{missing}", "is missing: certificate and key must be set together"))
    return found


def _nodes(config: TierConfig) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    if not config.nodes:
        found.append(("nodes", "found none, expected host:port of at least one"))
    if len(config.nodes) > NODES_MAX:
        found.append(("nodes", f"found {len(config.nodes)}, expected at most {NODES_MAX}: the others are found through them"))
    if config.mode == "standalone" and len(config.nodes) > 1:
        found.append(("nodes", f"found {len(config.nodes)}, expected one; several are for mode: cluster or sentinel"))
    for index, node in enumerate(config.nodes):
        if split_place(node) is None:
            found.append((f"nodes[{index}]", f"found {node[:80]!r}, expected host:port or [v6]:port"))
        elif node in config.nodes[:index]:
            found.append((f"nodes[{index}]", f"{node!r} appears twice"))
    return found


def split_place(text: str) -> tuple[str, int] | None:
    """Host and port of ``host:port`` or ``[v6]:port``; None for anything else."""
    host, port = split_address(text)
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        return None
    if not host or any(character in host for character in "[]/@ ") or not port.isdecimal() or not 0 < int(port) < 65_536:
        return None
    return host, int(port)
