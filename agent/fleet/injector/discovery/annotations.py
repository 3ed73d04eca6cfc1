"""Turns the annotations of a Service into traffic policy. Each function raises ValueError with the annotation's name."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from agent.cache.http.config import CachePolicy
from agent.core.units import BOOLEANS
from agent.fleet.injector.constants import CACHE, MODEL_API, POLICY, RETRIES, TIMEOUT, TRAFFIC_ANNOTATIONS
from agent.proxy.routing.config import Balance, Hedge, Outlier, Service, TrafficPolicy
from agent.proxy.routing.overrides import parse_overrides
from agent.proxy.routing.table import conflicts

SHORTHANDS: Final = {CACHE: "cache.enabled", TIMEOUT: "timeouts.request", RETRIES: "retries.attempts"}
BARE_SECONDS_MAX: Final = 600
"""A larger timeout without a unit is probably meant as milliseconds."""


class MissingUnit(ValueError):
    """A value is valid as seconds, but was probably not meant so."""


class _Policy(TrafficPolicy, frozen=True, kw_only=True):
    cache: CachePolicy
    balance: Balance
    hedge: Hedge
    outlier: Outlier


def traffic_policy(annotations: Mapping[str, str]) -> dict[str, Any]:
    """A fragment of a service's configuration. One mistake spoils all of it: caching without the intended `key_headers`, for example,
    would mix up tenants."""
    policy: dict[str, Any] = {}
    for name in sorted(annotations.keys() & TRAFFIC_ANNOTATIONS):
        if name == MODEL_API:
            policy |= {"model_api": {}} if boolean(annotations, name, default=False) else {}
            continue
        try:
            for block, fields in _parse(name, annotations[name]).items():
                policy.setdefault(block, {}).update(fields)
        except ValueError as error:
            raise ValueError(f"annotation {name}: {error}") from None
    return policy


def _parse(name: str, text: str) -> dict[str, dict[str, Any]]:
    blocks = parse_overrides(_entries(name, text), _Policy)
    if blocks.get("cache", {}).get("tiers"):
        raise ValueError("cache.tiers can only be set in the caller's configuration")
    if name == POLICY:
        for path, message in conflicts({"": msgspec.convert(blocks, Service)}, ""):
            raise ValueError(f"{path.lstrip('.')}: {message}")
    return blocks


def _entries(name: str, text: str) -> list[str]:
    return [f"{SHORTHANDS[name]}={text}"] if name in SHORTHANDS else text.replace("\n", ",").split(",")


def check_timeout_units(annotations: Mapping[str, str]) -> None:
    for name in (TIMEOUT, POLICY):
        for entry in _entries(name, annotations.get(name, "")):
            field, _, number = (part.strip() for part in entry.partition("="))
            if field.startswith("timeouts.") and number.isdecimal() and float(number) > BARE_SECONDS_MAX:
                raise MissingUnit(f"annotation {name}: found {number[:20]!r}, expected a unit: {number[:20]}ms or {number[:20]}s")


def boolean(annotations: Mapping[str, str], name: str, *, default: bool) -> bool:
    if name not in annotations:
        return default
    value = BOOLEANS.get(annotations[name].lower())
    if value is None:
        raise ValueError(f"annotation {name}: found {annotations[name][:60]!r}, expected true or false")
    return value
