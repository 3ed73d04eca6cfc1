"""Fits the bundled `auth` plugin to a sidecar: what its `services` mean, and when it is ready."""

from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Any

from msgspec.structs import replace

from agent.core.pod_environment import is_injected
from agent.framework.config import Settings
from agent.hooks import Plugin, Scope
from agent.proxy.config import PluginConfig


def services_of_application(settings: Settings) -> frozenset[str]:
    """Return the services that lead only to the application's own endpoints."""
    own = settings.application.endpoints if settings.application is not None else ()
    return frozenset(
        name for name, service in settings.services.items() if service.endpoints and all(endpoint in own for endpoint in service.endpoints)
    )


def protect_application(settings: Settings, plugins: list[Plugin]) -> None:
    """Make `auth` cover inbound requests wherever it calls the application by another name."""
    for entry, plugin in zip(settings.plugins, plugins, strict=True):
        if is_bundled_auth(entry) and settings.application is not None:
            plugin.config = _with_application(settings, plugin.config)


def _with_application(settings: Settings, config: Any) -> Any:
    named = set(config.services).union(*(rule.match.services for rule in config.rules))
    aliases = _aliases(settings, named)

    def widened(selector: Scope) -> Scope:
        if aliases.isdisjoint(selector.services):
            return selector
        return replace(selector, services=(*selector.services, "application"))

    rules = tuple(replace(rule, match=widened(rule.match)) for rule in config.rules)
    if "application" in config.services or aliases.isdisjoint(config.services):
        return replace(config, rules=rules)  # no exemption may open what was protected
    services = (*config.services, "application")
    return replace(config, services=services, rules=rules, exempt=tuple(map(widened, config.exempt)))


def _aliases(settings: Settings, named: set[str]) -> frozenset[str]:
    """Return the names that stand for the application. A lone unknown name can mean nothing else."""
    aliases = services_of_application(settings)
    if settings.control is not None and settings.control.service:
        return aliases | ({settings.control.service} - set(settings.services))
    others = named - {"application"}
    name = others.pop() if len(others) == 1 else ""
    is_outbound = ":" in name or get_close_matches(name, [*settings.services, "passthrough"])
    return aliases | {name} if name and not is_outbound else aliases


def auth_plugins(settings: Settings, plugins: list[Plugin]) -> list[Any]:
    """Select the instances of the bundled `auth` among the plugins that were built from these settings."""
    return [plugin for entry, plugin in zip(settings.plugins, plugins, strict=False) if is_bundled_auth(entry)]


def declared_services(settings: Settings, environ: Mapping[str, str]) -> frozenset[str]:
    """Outside an injected pod, a local caller may be a front proxy, so `auth` must check its calls to the file's services."""
    return frozenset() if is_injected(environ) else frozenset(settings.services)


def is_bundled_auth(entry: PluginConfig) -> bool:
    return entry.name == "auth" and not entry.path


def unchecked_calls(settings: Settings, environ: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Warn where `auth` must tell the application's calls from those of a front proxy on its host."""
    if settings.listen.ingress is None or not (settings.listen.egress or settings.listen.transparent):
        return
    if settings.services and not is_injected(environ):
        effect = f"the application's own calls to {', '.join(settings.services)} need credentials, and those to undeclared hosts do not"
    else:
        effect = "outbound calls from this host need no credentials"
    message = f"is not set, so {effect}; list what to protect, such as [application]"
    for index, entry in enumerate(settings.plugins):
        if is_bundled_auth(entry) and not entry.config.get("services"):
            yield f"plugins[{index}].config.services", message
