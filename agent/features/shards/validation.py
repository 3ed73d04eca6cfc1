"""Validates the `shards` settings of services and the application."""

from agent.core.routing.keys import key_problem
from agent.core.units import PLAIN_NAME
from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    """Return (config path, message) for each inconsistency."""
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
        if name == "application" and (service.cache.enabled or any(route.cache for route in service.routes)):
            errors.append(
                (
                    "application.cache",
                    "cannot be enabled with shards: a former owner must not serve a shard's responses. Cache on the calling side",
                )
            )
    return errors
