"""Registers the `shards` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec

if TYPE_CHECKING:
    from agent.framework.config import Settings


def _is_enabled(settings: Settings) -> bool:
    may_discover = settings.control is not None and bool(settings.discovery.server)
    return may_discover or any(service.shards for service in (*settings.services.values(), settings.application) if service is not None)


SPEC = FeatureSpec(
    name="shards",
    enabled=_is_enabled,
    factory="agent.features.shards.feature:ShardsFeature",
    validate="agent.features.shards.spec:validate",
    metrics="agent.features.shards.metrics:METRICS",
    commands={"shards": ("agent.cli.commands.shards", "manage shard ownership: show, plan, move, drain, policy")},
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    """Return (config path, message) for each inconsistency."""
    from agent.core.units import PLAIN_NAME
    from agent.proxy.routing.keys import key_problem

    errors: list[tuple[str, str]] = []
    for name, service in [
        *((f"services.{name}", service) for name, service in settings.services.items()),
        ("application", settings.application),
    ]:
        if service is None or service.shards is None:
            continue
        if settings.control is None:
            errors.append((f"{name}.shards", "is set, but `control` is not: maps of shards come from a coordinator"))
        if not service.shards.key:
            errors.append((f"{name}.shards.key", "found none, expected at least one place"))
        for index, source in enumerate(service.shards.key):
            problem = key_problem(source)
            if problem:
                errors.append((f"{name}.shards.key[{index}]", problem))
        if PLAIN_NAME.fullmatch(service.shards.set) is None:
            errors.append((f"{name}.shards.set", f"found {service.shards.set!r}, expected up to 64 letters, digits, ., _ and -"))
        if name != "application" and service.shards.mode:
            errors.append((f"{name}.shards.mode", "is set for a caller, but only owners declare it, in `application.shards`"))
        if name == "application" and (service.cache.enabled or any(route.cache for route in service.routes)):
            errors.append(
                (
                    "application.cache",
                    "cannot be enabled with shards: a former owner must not serve a shard's responses. Cache on the calling side",
                )
            )
    return errors
