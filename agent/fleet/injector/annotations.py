"""Parses pod annotations and applies them over the injector's defaults."""

import difflib
import ipaddress
import typing
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any, Final

import msgspec

from agent.core.identity.policy import ANONYMOUS, pattern_problem
from agent.core.units import with_numbers
from agent.fleet.identity.callers import why_unmatchable
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.constants import AGENT_CONFIG, ENFORCE, INJECT, INJECTED, OWN_PORTS, PREFIX, REDIRECT_RULES, SERVICE_ANNOTATIONS
from agent.fleet.kubernetes.quantities import amount
from agent.fleet.ports import port_range
from agent.proxy.routing.overrides import parse_overrides

FIELDS: Final = {PREFIX + field.replace("_", "-"): field for field in SidecarConfig.__struct_fields__}
_HINTS: Final = typing.get_type_hints(SidecarConfig, include_extras=True)
OTHERS: Final = frozenset({INJECT, INJECTED, AGENT_CONFIG, REDIRECT_RULES})
_OFF: Final = frozenset({"false", "disabled", "no", "off"})
_ON: Final = frozenset({"true", "enabled", "yes", "on"})
CACHE_SIZE_MIN: Final = 8 * 1024 * 1024
"""The default of `cache.object_bytes_max`."""
_MEMORY_LIMIT_MIN: Final = 1024 * 1024
"""Less is a mistake in the unit: ``128`` means bytes, and ``128m`` thousandths of a byte."""


class BadPod(Exception):
    """The pod cannot be injected as requested. The message gives the location, the value found and what was expected."""


class Unprotected(BadPod):
    """A pod that must not run without a sidecar, because its callers would then be neither authenticated nor restricted."""


def is_wanted(annotations: Mapping[str, Any], labels: Mapping[str, Any]) -> bool:
    """Return False if the pod opts out of injection. Raises BadPod."""
    for kind, values in (("annotation", annotations), ("label", labels)):
        value = values.get(INJECT)
        if value is not None:
            if str(value).lower() in _OFF:
                return False
            if str(value).lower() not in _ON:
                raise BadPod(f"{kind} {INJECT}: found {value!r:.60}, expected true or false")
    return True


def parse_annotations(annotations: Mapping[str, str], defaults: SidecarConfig) -> SidecarConfig:
    """Apply the annotations over the defaults. Raises BadPod."""
    found = parse_values(annotations, defaults)
    _raise_first(_conflicts(found))
    return found


def parse_values(annotations: Mapping[str, str], defaults: SidecarConfig) -> SidecarConfig:
    """Like `parse_annotations`, but checks each value only by itself."""
    changed: dict[str, Any] = {}
    for name, text in annotations.items():
        if not name.startswith(PREFIX) or name in OTHERS:
            continue
        if name == ENFORCE:
            raise BadPod(f"annotation {name} belongs on the Namespace")
        if name in SERVICE_ANNOTATIONS:
            raise BadPod(f"annotation {name} belongs on a Service")
        field = FIELDS.get(name)
        if field is None:
            near = difflib.get_close_matches(name, (INJECT, ENFORCE, *FIELDS), 1, 0.6)
            raise BadPod(
                f"annotation {name} is unknown; " + (f"did you mean {near[0]}?" if near else f"expected one of {', '.join(FIELDS)}")
            )
        kind = _HINTS[field]
        is_list = typing.get_origin(kind) is tuple
        value: Any = [part.strip() for part in text.split(",") if part.strip()] if is_list else with_numbers(text.strip(), kind)
        try:
            changed[field] = msgspec.convert(value, kind, strict=False)
        except msgspec.ValidationError as error:
            choices = typing.get_args(kind) if typing.get_origin(kind) is typing.Literal else ()
            expected = f"expected one of {', '.join(choices)}" if choices else str(error)
            raise BadPod(f"annotation {name}: found {text[:60]!r}: {expected}") from None
    found = msgspec.structs.replace(defaults, **changed)
    _raise_first(_value_problems(found))
    return found


def _raise_first(problems: list[tuple[str, str]]) -> None:
    for field, message in problems:
        raise BadPod(f"annotation {PREFIX}{field.replace('_', '-')}: {message}")


def agent_image(sidecar: SidecarConfig, config: InjectorConfig) -> str:
    """A pod's own ConfigMap may enable any feature at any time, so that pod gets the full image instead of the slim one."""
    full = config.image.removesuffix("-slim")
    return sidecar.image or (full if sidecar.config and full in config.allowed_images else config.image)


def check_image(sidecar: SidecarConfig, config: InjectorConfig) -> None:
    """Raises BadPod unless the operator allows the pod's agent image."""
    if sidecar.image in ("", config.image, config.defaults.image):
        return
    if not any(fnmatchcase(sidecar.image, pattern) for pattern in config.allowed_images):
        allowed = ", ".join(config.allowed_images) or "it is empty"
        raise BadPod(f"annotation {PREFIX}image: found {sidecar.image!r}, expected one of the chart's injector.allowedImages ({allowed})")


def check_callers(sidecar: SidecarConfig, config: InjectorConfig) -> None:
    """Raises BadPod if an entry of the caller list can admit nobody."""
    _raise_first(unmatchable_callers(sidecar, config))


def unmatchable_callers(sidecar: SidecarConfig, config: InjectorConfig) -> list[tuple[str, str]]:
    if config.issuer is None:
        return []
    domain, has_own_ca = config.issuer.trust_domain, bool(config.issuer.ca_secret)
    patterns = (one for one in sidecar.allow_callers if one != ANONYMOUS and not pattern_problem(one))
    return [("allow_callers", problem) for one in patterns if (problem := why_unmatchable(one, domain, has_own_ca=has_own_ca))]


def contradictions(sidecar: SidecarConfig) -> list[tuple[str, str]]:
    """Return (field, message) for each error that type validation cannot catch."""
    return _value_problems(sidecar) + _conflicts(sidecar)


def _value_problems(sidecar: SidecarConfig) -> list[tuple[str, str]]:
    errors = []
    for field in ("outbound_ports", "exclude_outbound_ports", "exclude_inbound_ports"):
        for text in getattr(sidecar, field):
            first, last = port_range(text)
            if not 0 < first <= last < 65536:
                errors.append((field, f"found {text!r}, expected ports from 1 to 65535, the lower one first"))
    for text in sidecar.exclude_outbound_networks:
        try:
            ipaddress.ip_network(text)
        except ValueError:
            errors.append(("exclude_outbound_networks", f"found {text[:60]!r}, expected a network such as 10.0.0.0/8"))
    for field in ("passthrough_policy", "ingress_policy"):
        try:
            parse_overrides(getattr(sidecar, field))
        except ValueError as error:
            errors.append((field, str(error)))
    errors += [("allow_callers", problem) for one in sidecar.allow_callers if one != ANONYMOUS and (problem := pattern_problem(one))]
    if sidecar.inbound_port in OWN_PORTS:
        errors.append(("inbound_port", f"found {sidecar.inbound_port}, which the agent itself uses"))
    if sidecar.cache_size is not None and sidecar.cache_size < CACHE_SIZE_MIN:
        errors.append(("cache_size", f"found {sidecar.cache_size}, expected at least 8MiB"))
    if problem := memory_limit_problem(sidecar.memory_limit):
        errors.append(("memory_limit", problem))
    return errors


def memory_limit_problem(quantity: str) -> str:
    """Why no container can start with this limit, or an empty string."""
    if 0 < (amount(quantity) or 0) < _MEMORY_LIMIT_MIN:
        return f"found {quantity!r}, which is less than 1Mi; expected a unit, as in 256Mi"
    return ""


def _conflicts(sidecar: SidecarConfig) -> list[tuple[str, str]]:
    errors = []
    if sidecar.allow_callers and sidecar.mtls == "disabled":
        errors.append(("allow_callers", "is set, but mTLS is disabled, so it would not be enforced"))
    if sidecar.redirect == "none" and sidecar.mode == "transparent":
        errors.append(("redirect", "found none, expected init or node in transparent mode"))
    if sidecar.redirect == "none" and sidecar.allow_callers and not sidecar.inbound_port:
        errors.append(("allow_callers", "is set, but without a redirect or an inbound port no caller passes through the agent"))
    return errors
