"""Declares a feature without importing its implementation.

Every command imports every spec, so a spec refers to code by name (`"package.module:attribute"`), resolved on first use.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import IntEnum, auto
from importlib import import_module
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from agent.framework.config import Settings


class ServiceKey[T]:
    """Identifies a service in `AgentContext`. Unlike the service's class, a key costs nothing to import when its feature is disabled."""

    def __init__(self, name: str) -> None:
        self.name = name


class StopPhase(IntEnum):
    """Features stop phase by phase, and in reverse registry order within a phase."""

    LISTENERS = auto()
    SERVICES = auto()
    LOCAL_CACHES = auto()
    SHARED_CACHES = auto()
    CONNECTIONS = auto()
    TELEMETRY = auto()
    """After plugins and the access log have closed."""


class PeerPort(NamedTuple):
    """A listener that encrypts and authenticates its own traffic, and so bypasses sidecar mTLS."""

    name: str
    number: int
    """Its port in a pod, unless the setting names another."""
    setting: str
    """The dotted config path of its address."""
    protocols: tuple[str, ...] = ("TCP",)
    in_sidecars: bool = True
    """False if only dedicated agents, such as coordinators, normally listen on it."""
    picks_free_port: bool = False
    """Whether the setting defaults to a free port outside a pod."""


class AdminRoutes(NamedTuple):
    """A feature's part of the admin API. Its routes exist even if the feature is disabled."""

    prefix: str
    """Every route is at or below this path. The first request for such a path imports the handlers of a disabled feature."""
    handlers: str
    """The `AdminApi` subclass, whose methods declare the routes."""


class FeatureSpec(NamedTuple):
    """Everything a feature registers."""

    name: str
    enabled: Callable[[Settings], bool]
    """Also called with settings that have not been validated yet."""
    requires: tuple[str, ...] = ()
    """Features that this one switches on, such as `"api"`. They must work without a config section."""
    factory: str = ""
    """The `Feature` subclass."""
    stop_phase: StopPhase = StopPhase.SERVICES

    validate: str = ""
    """A function from `Settings` to a list of (config path, message). Called only if the feature is enabled.

    A short one lives in the spec's module, and imports what it needs when it is called.
    """
    sections: tuple[str, ...] = ()
    """`Settings` fields whose changes need a restart."""
    reloadable: tuple[str, ...] = ()
    """Exceptions to `sections`, as `section.field`."""
    env: Mapping[str, tuple[str, str]] = MappingProxyType({})
    """Environment overrides: variable to (section, field). The section must be present in the file."""
    complete: str = ""
    """A function `(section, environ) -> warnings` that fills unset fields of the section named like the feature, if the file has it."""
    secrets: tuple[str, ...] = ()
    """Dotted config paths that `GET /config` masks. `*` matches every item of a list or map."""
    ports: tuple[PeerPort, ...] = ()
    """The listeners that other agents dial. The injector exempts them from interception, and the chart's NetworkPolicies use them."""

    admin: AdminRoutes | None = None
    status: Mapping[str, object] = MappingProxyType({})
    """The feature's fields in `GET /status` while it is disabled."""
    status_types: str = ""
    """A dict with the types of those fields, for the OpenAPI document."""
    metrics: str = ""
    """A `MetricDefinitions` dict."""
    commands: Mapping[str, tuple[str, str]] = MappingProxyType({})
    """Subcommand to (module, summary). The module has `add_arguments(parser)` and `run(args)`."""
    coordinator_parts: tuple[str, ...] = ()
    """`agent.fleet.coordinator.part.Part` subclasses. Every coordinator runs them, whether or not its own agent enables the feature."""


def resolve(reference: str) -> Any:
    """Import `module` or `module:attribute`."""
    module, _, attribute = reference.partition(":")
    return getattr(import_module(module), attribute) if attribute else import_module(module)


def enabled_specs(specs: Iterable[FeatureSpec], settings: Settings) -> list[FeatureSpec]:
    """The features that the settings enable, directly or through `requires`, in registry order."""
    by_name = {spec.name: spec for spec in specs}
    names = {name for name, spec in by_name.items() if spec.enabled(settings)}
    while missing := {required for name in names for required in by_name[name].requires} - names:
        names |= missing
    return [spec for name, spec in by_name.items() if name in names]
