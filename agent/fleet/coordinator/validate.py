"""Cross-field validation of the `coordinator:` settings."""

import re
from datetime import date
from typing import Final

from agent.fleet.coordinator.config import CoordinatorConfig, CoordinatorStore

URL: Final = re.compile(r"https?://[^/\s]+")
NAME_MAX: Final = 128
FLEETS_PREFIX: Final = "pilotfish/terms/fleets/"
"""It lies below a prefix that every agent keeps from applications."""


def prefix_problems(store: CoordinatorStore, reserved_prefixes: tuple[str, ...]) -> list[tuple[str, str]]:
    """Refuse a prefix under which applications could change the coordinator's state."""
    is_default = store.prefix == CoordinatorStore().prefix
    if store.kind != "group" or is_default or store.prefix.startswith((FLEETS_PREFIX, *reserved_prefixes)):
        return []
    remedy = f"use {FLEETS_PREFIX}NAME/ for a new fleet, or add this prefix to api.reserved_prefixes on every agent"
    return [("store.prefix", f"found {store.prefix!r}, under which applications could change the coordinator's state; {remedy}")]


def problems(config: CoordinatorConfig, has_state: bool, on_loopback: bool) -> list[tuple[str, str]]:
    """Return (path in the section, message) for each error. `has_state` is whether this agent has its own replicated state."""
    found = []
    store = config.store
    if store.kind == "etcd" and not store.endpoints:
        found.append(("store.endpoints", "found none, expected URLs of etcd's members, such as http://10.0.0.1:2379"))
    if store.kind == "etcd":
        found += [
            (f"store.endpoints[{index}]", f"found {text!r}, expected a URL without a path")
            for index, text in enumerate(store.endpoints)
            if not URL.fullmatch(text)
        ]
    if store.kind == "group" and not store.endpoints and not has_state:
        found.append(("store.endpoints", "found none, expected agents' `api` addresses, as this process has no `consensus` of its own"))
    if bool(store.certificate) != bool(store.key):
        found.append(("store.certificate", "certificate and key are set together, or neither is"))
    if config.anonymous not in ("", "viewer") and not on_loopback:
        found.append(("anonymous", f"found {config.anonymous}, expected viewer or nothing where `listen` is not on loopback"))
    if config.tls is not None and config.tls.roles and not (config.tls.authorities and config.tls.trust_domain):
        found.append(("tls.roles", "is set, but needs both authorities and trust_domain: otherwise no certificate is trusted"))
    if config.recovery.mode == "webhook" and not config.recovery.webhook.startswith(("http://", "https://")):
        found.append(("recovery.webhook", "found no HTTP URL, expected one because recovery.mode is webhook"))
    if config.recovery.mode == "webhook" and not config.scaling.webhook_secret_file:
        found.append(("scaling.webhook_secret_file", "found nothing, expected the file with the secret that signs recovery.webhook"))
    for index, token in enumerate(config.tokens):
        if not 0 < len(token.name) <= NAME_MAX or not token.name.isprintable():
            found.append((f"tokens[{index}].name", f"found {token.name[:60]!r}, expected 1 to {NAME_MAX} printable characters"))
        if token.expires:
            try:
                date.fromisoformat(token.expires)
            except ValueError:
                found.append((f"tokens[{index}].expires", f"found {token.expires!r}, expected a date such as 2027-01-31"))
    return found
