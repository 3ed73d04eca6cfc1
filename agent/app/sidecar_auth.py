"""Works out what the `services` of the bundled `auth` plugin mean in a sidecar."""

from collections.abc import Iterator
from difflib import get_close_matches
from typing import Any

from msgspec.structs import replace

from agent.framework.config import Settings
from agent.hooks import Plugin, Scope


def services_of_application(settings: Settings) -> frozenset[str]:
    """Return the services that lead only to the application's own endpoints."""
    own = settings.application.endpoints if settings.application is not None else ()
    return frozenset(
        name for name, service in settings.services.items() if service.endpoints and all(endpoint in own for endpoint in service.endpoints)
    )


def protect_application(settings: Settings, plugins: list[Plugin]) -> None:
    """Make `auth` cover inbound requests wherever it calls the application by another name."""
    for entry, plugin in zip(settings.plugins, plugins, strict=True):
        if entry.name == "auth" and not entry.path and settings.application is not None:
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


def unchecked_calls(settings: Settings) -> Iterator[tuple[str, str]]:
    """Warn where `auth` must tell the application's calls from those of a front proxy on its host."""
    if settings.listen.ingress is None or not (settings.listen.egress or settings.listen.transparent):
        return
    message = "is not set, so outbound calls from this host need no credentials; list what to protect, such as [application]"
    for index, entry in enumerate(settings.plugins):
        if entry.name == "auth" and not entry.path and not entry.config.get("services"):
            yield f"plugins[{index}].config.services", message
