"""Turns the annotations of a Service into traffic policy."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from agent.cache.http.config import CachePolicy
from agent.core.units import BOOLEANS
from agent.fleet.injector.constants import PREFIX
from agent.proxy.routing.config import Balance, Hedge, Outlier, Service, TrafficPolicy
from agent.proxy.routing.overrides import parse_overrides
from agent.proxy.routing.table import conflicts

DISCOVERY: Final = PREFIX + "discovery"
POLICY: Final = PREFIX + "policy"
MODEL_API: Final = PREFIX + "model-api"
SHORTHANDS: Final = {PREFIX + "cache": "cache.enabled", PREFIX + "timeout": "timeouts.request", PREFIX + "retries": "retries.attempts"}
SHARD_KEY: Final = PREFIX + "shard-key"
SHARD_MODE: Final = PREFIX + "shard-mode"
SHARD_SET: Final = PREFIX + "shard-set"
SCALING: Final = PREFIX + "scaling"
CANARY: Final = PREFIX + "canary"
CANARY_POLICY: Final = PREFIX + "canary-policy"
KNOWN: Final = (*SHORTHANDS, POLICY, DISCOVERY, MODEL_API, SHARD_KEY, SHARD_MODE, SHARD_SET, SCALING, CANARY, CANARY_POLICY)


class _Policy(TrafficPolicy, frozen=True, kw_only=True):
    cache: CachePolicy
    balance: Balance
    hedge: Hedge
    outlier: Outlier


def is_ours(name: str) -> bool:
    return name.startswith(PREFIX)


def is_discoverable(annotations: Mapping[str, str]) -> bool:
    return BOOLEANS.get(annotations.get(DISCOVERY, "").strip().lower(), True)


def traffic_policy(annotations: Mapping[str, str]) -> tuple[dict[str, Any], list[str]]:
    """A fragment of a service's configuration, and the problems. One problem discards all of it: caching without the intended
    `key_headers`, for example, would mix up tenants."""
    policy: dict[str, Any] = {}
    problems = []
    for name, text in sorted(annotations.items()):
        try:
            for block, fields in _parse(name, text).items():
                policy.setdefault(block, {}).update(fields)
        except ValueError as error:
            problems.append(f"annotation {name}: {error}")
    return {} if problems else policy, problems


def _parse(name: str, text: str) -> dict[str, dict[str, Any]]:
    if name in SHORTHANDS:
        return parse_overrides([f"{SHORTHANDS[name]}={text}"], _Policy)
    if name == POLICY:
        blocks = parse_overrides(text.replace("\n", ",").split(","), _Policy)
        if blocks.get("cache", {}).get("tiers"):
            raise ValueError("cache.tiers can only be set in the caller's configuration")
        for path, message in conflicts({"": msgspec.convert(blocks, Service)}, ""):
            raise ValueError(f"{path.lstrip('.')}: {message}")
        return blocks
    if name in (DISCOVERY, MODEL_API):
        if text.strip().lower() not in BOOLEANS:
            raise ValueError(f"found {text[:60]!r}, expected true or false")
        return {"model_api": {}} if name == MODEL_API and BOOLEANS[text.strip().lower()] else {}
    if is_ours(name) and name not in KNOWN:
        raise ValueError(f"unknown on a Service, expected one of {', '.join(KNOWN)}")
    return {}
