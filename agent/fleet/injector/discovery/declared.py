"""Decides which of a Service's annotations are in force. A mistake leaves its part of them as it was. Does no I/O."""

import difflib
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple, cast

from agent.core.units import PLAIN_NAME
from agent.fleet.coordinator.annotations import rollout_plan, scaling_policy
from agent.fleet.discovery.messages import Declaration, DeclaredShards
from agent.fleet.injector.annotations import FIELDS
from agent.fleet.injector.constants import (
    CACHE,
    CANARY,
    CANARY_POLICY,
    DISCOVERY,
    ENFORCE,
    INJECT,
    MODEL_API,
    PREFIX,
    SCALING,
    SERVICE_ANNOTATIONS,
    SHARD_ANNOTATIONS,
    SHARD_KEY,
    SHARD_MODE,
    SHARD_SET,
    TIMEOUT,
    TRAFFIC_ANNOTATIONS,
)
from agent.fleet.injector.discovery.annotations import MissingUnit, boolean, check_timeout_units, traffic_policy
from agent.fleet.injector.discovery.objects import Service
from agent.fleet.kubernetes.reflector import Resource
from agent.fleet.placement.document import STRENGTH, Mode
from agent.proxy.routing.keys import key_problem

KEY_LENGTH_MAX: Final = 1024
_SERVICE_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Declared(Resource):
    """What is in force. `canary` is a Service's name. `declaration.canary` is that name too, or None during a mistake."""

    accepted: dict[str, str]
    """The last valid annotations of each part."""
    policy: dict[str, Any]
    is_discoverable: bool
    shards: DeclaredShards | None
    are_shards_unknown: bool
    canary: str
    declaration: Declaration
    problems: list[str]


class _Part(NamedTuple):
    """Annotations that are valid or invalid together. `check` raises ValueError."""

    names: tuple[str, ...]
    check: Callable[[Service, Mapping[str, str]], object]


def declared_by(service: Service, before: Mapping[str, str] | None, *, were_shards_unknown: bool = False) -> Declared:
    """`before` holds the annotations that were last accepted, or is None if the Service may have had some that are unknown."""
    annotations = {name: text.strip() for name, text in service.metadata.annotations.items() if name.startswith(PREFIX) and text.strip()}
    unknown = sorted(annotations.keys() - SERVICE_ANNOTATIONS)
    problems = [_unknown(name) for name in unknown]
    accepted: dict[str, str] = {}
    rejected: list[_Part] = []
    for part in (_TRAFFIC, _DISCOVERY, _SHARDS, _SCALING, _CANARY):
        # An unknown name may be the misspelling of one that this part lacks.
        is_valid = not unknown or (part is not _TRAFFIC and part.names[0] in annotations)
        try:
            part.check(service, annotations)
        except MissingUnit as error:
            problems.append(str(error))
            is_valid = is_valid and before is None  # then callers have been using it as seconds
        except ValueError as error:
            problems.append(str(error))
            is_valid = False
        source = annotations if is_valid else before or {}
        accepted |= {name: source[name] for name in part.names if name in source}
        if not is_valid:
            rejected.append(part)
    version = service.metadata.resource_version
    canary = accepted.get(CANARY, "")
    return Declared(
        metadata=service.metadata,
        accepted=accepted,
        policy=traffic_policy(accepted),
        is_discoverable=_is_discoverable(service, accepted),
        shards=_shards(service, accepted),
        are_shards_unknown=(before is None or were_shards_unknown) and _SHARDS in rejected and any("shard" in name for name in annotations),
        canary=canary,
        declaration=Declaration(
            revision=int(version) if version.isdecimal() else 0,
            port=service.main_port,
            scaling=None if _SCALING in rejected else accepted.get(SCALING, ""),
            canary=None if _CANARY in rejected else canary,
            canary_policy=accepted.get(CANARY_POLICY, "") if canary else "",
        ),
        problems=[*problems, *_without_effect(service, annotations)],
    )


def _unknown(name: str) -> str:
    if name in FIELDS or name in (INJECT, ENFORCE):
        return f"annotation {name} has no effect on a Service; move it to the {'' if name == ENFORCE else 'pod template or the '}Namespace"
    near = difflib.get_close_matches(name.removeprefix(PREFIX), [known.removeprefix(PREFIX) for known in SERVICE_ANNOTATIONS], 1)
    advice = f"did you mean {PREFIX}{near[0]}?" if near else f"expected one of {', '.join(SERVICE_ANNOTATIONS)}"
    return f"annotation {name} is unknown on a Service; {advice}"


def _without_effect(service: Service, annotations: Mapping[str, str]) -> Iterator[str]:
    if service.spec.has_no_cluster_ip:
        useless: tuple[str, ...] = TRAFFIC_ANNOTATIONS if SHARD_KEY in annotations else (*TRAFFIC_ANNOTATIONS, CANARY)
        cause = "on a headless or ExternalName Service; move it to one with a ClusterIP"
    elif not any(port.carries_requests for port in service.spec.ports):
        useless = (CACHE, TIMEOUT, MODEL_API, CANARY)
        cause = "on a Service without an HTTP port; remove it, or change the port's appProtocol"
    else:
        return
    yield from (f"annotation {name} has no effect {cause}" for name in useless if name in annotations)


def _check_traffic(service: Service, annotations: Mapping[str, str]) -> None:
    traffic_policy(annotations)
    check_timeout_units(annotations)


def _is_discoverable(service: Service, annotations: Mapping[str, str]) -> bool:
    return boolean(annotations, DISCOVERY, default=True)


def _shards(service: Service, annotations: Mapping[str, str]) -> DeclaredShards | None:
    if SHARD_KEY not in annotations:
        for name in (SHARD_MODE, SHARD_SET):
            if name in annotations:
                raise ValueError(f"annotation {name}: is set, but {SHARD_KEY} is not")
        return None
    text = annotations[SHARD_KEY]
    key = tuple(text.replace(",", " ").split())
    if not key or not text.isascii() or len(text) > KEY_LENGTH_MAX:
        raise ValueError(f"annotation {SHARD_KEY}: found {text[:60]!r}, expected key sources in up to {KEY_LENGTH_MAX} ASCII characters")
    for problem in filter(None, map(key_problem, key)):
        raise ValueError(f"annotation {SHARD_KEY}: {problem}")
    mode = annotations.get(SHARD_MODE, "").lower()
    if mode and mode not in STRENGTH:
        raise ValueError(f"annotation {SHARD_MODE}: found {mode[:60]!r}, expected one of {', '.join(STRENGTH)}")
    name = annotations.get(SHARD_SET, service.qualified_name)
    if PLAIN_NAME.fullmatch(name) is None:
        raise ValueError(f"annotation {SHARD_SET}: found the set {name[:130]!r}, expected up to 64 letters, digits, ., _ and -")
    return DeclaredShards(service=service.qualified_name, port=service.main_port, set=name, key=key, mode=cast("Mode", mode) or None)


def _scaling(service: Service, annotations: Mapping[str, str]) -> str:
    text = annotations.get(SCALING, "")
    try:
        if text:
            scaling_policy(service.qualified_name, text)
    except ValueError as error:
        raise ValueError(f"annotation {SCALING}: {error}") from None
    return text


def _canary(service: Service, annotations: Mapping[str, str]) -> str:
    """A policy may stay between rollouts."""
    name = annotations.get(CANARY, "")
    if name and (_SERVICE_NAME.fullmatch(name) is None or name == service.metadata.name):
        raise ValueError(f"annotation {CANARY}: found {name[:80]!r}, expected the name of another Service in this namespace")
    try:
        rollout_plan(name, annotations.get(CANARY_POLICY, ""))
    except ValueError as error:
        if name:
            raise ValueError(f"annotation {CANARY_POLICY}: {error}") from None
    return name


_TRAFFIC: Final = _Part(TRAFFIC_ANNOTATIONS, _check_traffic)
_DISCOVERY: Final = _Part((DISCOVERY,), _is_discoverable)
_SHARDS: Final = _Part(SHARD_ANNOTATIONS, _shards)
_SCALING: Final = _Part((SCALING,), _scaling)
_CANARY: Final = _Part((CANARY, CANARY_POLICY), _canary)
