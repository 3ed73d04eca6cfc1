"""Decides a pod's settings from three layers: the injector's defaults, the Namespace's annotations and the pod's own. Does no I/O.

A later layer overrides an earlier one. The first two can also enforce their mTLS mode and caller list, which makes those a floor.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import Struct, structs

from agent.core.identity.config import PodCallers
from agent.fleet.identity.callers import covers, intersection
from agent.fleet.injector.annotations import OTHERS, BadPod, check_callers, check_image, parse_annotations, parse_values
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.constants import ALLOW_CALLERS, ENFORCE, INJECT, PREFIX
from agent.fleet.ports import in_ranges, port_range

ENFORCEABLE: Final = ("mtls", "allow-callers")
_STRENGTH: Final = {"disabled": 0, "permissive": 1, "strict": 2}


class Namespace(Struct, frozen=True):
    """The metadata of a Namespace."""

    name: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}

    @property
    def is_labelled(self) -> bool:
        """Whether its pods get an agent unless they opt out."""
        return self.labels.get(INJECT) in ("enabled", "true")

    @property
    def pod_defaults(self) -> dict[str, str]:
        return {name: text for name, text in self.annotations.items() if name.startswith(PREFIX) and name not in (ENFORCE, *OTHERS)}


UNKNOWN_NAMESPACE: Final = Namespace()


class Floor(NamedTuple):
    """A layer whose `enforced` settings a pod cannot lower."""

    source: str
    settings: SidecarConfig
    enforced: tuple[str, ...]


def for_namespace(config: InjectorConfig, agent_configs: tuple[str, str], name: str) -> tuple[InjectorConfig, str]:
    """The injector's settings and the agents' configuration in a namespace. `agent_configs`: inside and outside the fleet."""
    if has_fleet_keys(config, name):
        return config, agent_configs[0]
    return structs.replace(config, defaults=structs.replace(config.defaults, secret="")), agent_configs[1]


def has_fleet_keys(config: InjectorConfig, namespace: str) -> bool:
    return not config.secret_namespaces or namespace in config.secret_namespaces


def effective_settings(annotations: Mapping[str, str], namespace: Namespace, config: InjectorConfig) -> SidecarConfig:
    """The settings of a pod with these annotations. Raises BadPod if a layer is invalid, or the result is below a floor."""
    settings = parse_annotations(annotations, namespace_settings(namespace, config))
    check_image(settings, config)
    check_callers(settings, config)
    _check_floors(settings, floors(namespace, config), config)
    return settings


def namespace_settings(namespace: Namespace, config: InjectorConfig) -> SidecarConfig:
    """The defaults of a namespace's pods, which may complete them. Raises BadPod."""
    try:
        settings = parse_values(namespace.pod_defaults, config.defaults)
        check_callers(settings, config)
    except BadPod as error:
        raise BadPod(f"namespace {namespace.name}: {error}") from None
    return settings


def check_namespace(namespace: Namespace, config: InjectorConfig) -> None:
    """Raises BadPod if the Namespace's annotations are invalid, or below the chart's floor."""
    settings = namespace_settings(namespace, config)
    check_image(settings, config)
    _check_floors(settings, floors(namespace, config), config)


def floors(namespace: Namespace, config: InjectorConfig) -> list[Floor]:
    """Raises BadPod."""
    found = [Floor("the chart's injector.enforce", config.defaults, config.enforce)] if config.enforce else []
    if names := tuple(namespace.annotations.get(ENFORCE, "").replace(",", " ").split()):
        settings = namespace_settings(namespace, config)
        if problem := enforce_problem(names, settings):
            raise BadPod(f"namespace {namespace.name}: annotation {ENFORCE}: {problem}")
        found.append(Floor(f"{ENFORCE} on namespace {namespace.name}", settings, names))
    return found


def enforce_problem(names: tuple[str, ...], settings: SidecarConfig) -> str:
    """Why a layer with these settings cannot enforce `names`, or an empty string."""
    for name in names:
        if name not in ENFORCEABLE:
            return f"found {name[:60]!r}, expected mtls, allow-callers or both"
    if names and settings.mtls == "disabled":
        return "mTLS is disabled, so there is nothing to enforce"
    if "allow-callers" in names and not settings.allow_callers:
        return "found allow-callers, but no such list is set"
    return ""


def _check_floors(settings: SidecarConfig, layers: list[Floor], config: InjectorConfig) -> None:
    for floor in layers:
        for name, found, expected in _shortfalls(settings, floor, trust_domain(config)):
            raise BadPod(f"annotation {PREFIX}{name}: found {found[:80]!r}, but {floor.source} requires {expected}")


def _shortfalls(settings: SidecarConfig, floor: Floor, domain: str) -> Iterator[tuple[str, str, str]]:
    """Yield (annotation, found, expected). Either kind of floor needs callers to pass through the agent."""
    least = floor.settings
    mode = least.mtls if "mtls" in floor.enforced else "permissive"
    if _STRENGTH[settings.mtls] < _STRENGTH[mode]:
        yield "mtls", settings.mtls, f"{mode} mTLS"
    if settings.redirect == "none" and least.redirect != "none":
        yield "redirect", "none", "a redirect"
    for ports in settings.exclude_inbound_ports:
        first, last = port_range(ports)
        if not all(in_ranges(port, least.exclude_inbound_ports) for port in range(first, last + 1)):
            yield "exclude-inbound-ports", ports, "mTLS on every port that it does not exclude itself"
    if "allow-callers" in floor.enforced:
        for caller in settings.allow_callers or ("",):
            if not any(covers(allowed, caller, domain) for allowed in least.allow_callers):
                yield "allow-callers", caller, f"callers within {','.join(least.allow_callers)}"


def pod_callers(annotations: Mapping[str, str], namespace: Namespace, config: InjectorConfig) -> PodCallers:
    """The caller lists for a pod's agent. A running pod may be below a newer floor, which `limit` then applies. Raises BadPod."""
    settings = parse_values(annotations, namespace_settings(namespace, config))
    check_callers(settings, config)
    limit: tuple[str, ...] | None = None
    for floor in floors(namespace, config):
        if "allow-callers" in floor.enforced:
            allowed = floor.settings.allow_callers
            limit = allowed if limit is None else intersection(limit, allowed, trust_domain(config))
    is_inherited = ALLOW_CALLERS in namespace.annotations and ALLOW_CALLERS not in annotations
    return PodCallers(allow=settings.allow_callers, is_default=is_inherited and bool(settings.config), limit=limit)


def trust_domain(config: InjectorConfig) -> str:
    return config.issuer.trust_domain if config.issuer is not None else ""


def restricts_callers(annotations: Mapping[str, str], defaults: SidecarConfig) -> bool:
    """Whether running without an agent would admit callers that the pod means to refuse. A misspelt mode counts."""
    mode = annotations.get(PREFIX + "mtls", defaults.mtls).strip()
    return mode not in ("disabled", "permissive") or bool(annotations.get(ALLOW_CALLERS, ",".join(defaults.allow_callers)).strip())


def asks_for_protection(annotations: Mapping[str, str], defaults: SidecarConfig) -> bool:
    """Also true for a ConfigMap or an inbound port, with which the agent may authenticate requests. The chart has the same rule in CEL."""
    has_config = bool(annotations.get(PREFIX + "config", defaults.config).strip())
    has_inbound_port = annotations.get(PREFIX + "inbound-port", str(defaults.inbound_port)).strip() not in ("", "0")
    return has_config or has_inbound_port or restricts_callers(annotations, defaults)


def has_floor(namespace: Namespace, config: InjectorConfig) -> bool:
    """Whether every pod of the namespace must have an agent."""
    return bool(namespace.annotations.get(ENFORCE, "").strip()) or (namespace.is_labelled and bool(config.enforce))
