"""Reads a Service's annotations for shards, scaling and a canary. A mistake in one of the three leaves that one as it was."""

import re
from collections.abc import Callable, Mapping
from typing import Final, cast

from agent.core.units import PLAIN_NAME
from agent.fleet.coordinator.annotations import rollout_plan, scaling_policy
from agent.fleet.discovery.messages import Declaration, DeclaredShards
from agent.fleet.injector.discovery.annotations import CANARY, CANARY_POLICY, KNOWN, SCALING, SHARD_KEY, SHARD_MODE, SHARD_SET, is_ours
from agent.fleet.injector.discovery.objects import Service
from agent.fleet.kubernetes.reflector import Resource
from agent.fleet.placement.document import STRENGTH, Mode
from agent.proxy.routing.keys import key_problem

KEY_LENGTH_MAX: Final = 1024
_SERVICE_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Declared(Resource):
    """`shards` and `canary`, a Service's name, are the last valid ones. `declaration.canary` is that name too, or None."""

    shards: DeclaredShards | None
    are_shards_unknown: bool
    canary: str
    declaration: Declaration
    problems: list[str]


def declared_by(service: Service, before: Declared | None, has_history: bool) -> Declared:
    """Without `has_history`, the Service may have had valid annotations that this process has never seen."""
    annotations = {name: text.strip() for name, text in service.metadata.annotations.items() if text.strip()}
    has_misspelling = any(is_ours(name) and name not in KNOWN for name in annotations)
    problems: list[str] = []

    def read[T](parse: Callable[[Service, Mapping[str, str]], T]) -> tuple[T | None, bool]:
        """Return the value and whether it counts. An absent one does not while another annotation may be its misspelling."""
        try:
            value = parse(service, annotations)
        except ValueError as error:
            problems.append(f"{error}; nothing has changed")
            return None, False
        return value, bool(value) or not has_misspelling

    shards, has_shards = read(_shards)
    scaling, has_scaling = read(_scaling)
    canary, has_canary = read(_canary)
    mentions_shards = any("shard" in name for name in annotations)
    was_unknown = before.are_shards_unknown if before is not None else not has_history
    version = service.metadata.resource_version
    return Declared(
        metadata=service.metadata,
        shards=shards if has_shards or before is None else before.shards,
        are_shards_unknown=not has_shards and was_unknown and mentions_shards,
        canary=(canary or "") if has_canary or before is None else before.canary,
        declaration=Declaration(
            revision=int(version) if version.isdecimal() else 0,
            port=service.main_port,
            scaling=scaling if has_scaling else None,
            canary=canary if has_canary else None,
            canary_policy=annotations.get(CANARY_POLICY, "") if canary else "",
        ),
        problems=problems,
    )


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
