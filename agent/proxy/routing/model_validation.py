"""Validates the `model_api` section of a service, and rate limits that count tokens."""

from collections.abc import Mapping

from agent.proxy.routing.config import Service
from agent.proxy.routing.shift import takes_requests


def model_conflicts(name: str, services: Mapping[str, Service], path: str) -> list[tuple[str, str]]:
    service = services[name]
    config = service.model_api
    found: list[tuple[str, str]] = []
    for index, route in enumerate(service.routes):
        destinations = [services[part.service] for part in route.split if part.service in services] or [service]
        counted = any(limit.tokens for limit in (*service.rate_limits, *route.rate_limits))
        if counted and any(one.model_api is None for one in destinations):
            found.append((f"{path}.routes[{index}]", "a rate limit on tokens needs `model_api` on each service that serves the route"))
    if config is None:
        if service.endpoints or not service.routes:
            if any(limit.tokens for limit in service.rate_limits):
                found.append((f"{path}.rate_limits", "a rate limit on tokens needs `model_api`"))
        return found
    if service.shards is not None or service.protocol == "tcp":
        found.append((f"{path}.model_api", "cannot be combined with `shards` or `protocol: tcp`"))
    if config.metrics_interval < 0.1:
        found.append((f"{path}.model_api.metrics_interval", f"found {config.metrics_interval:g} s, expected at least 100ms"))
    references = [(f"models.{model}", target) for model, target in config.models.items()]
    if config.fallback:
        references.append(("fallback", config.fallback))
    for field, target in references:
        where = f"{path}.model_api.{field}"
        if target not in services or (field == "fallback" and target == name):
            others = ", ".join(sorted(other for other in services if other != name))
            found.append((where, f"found {target!r}, expected another service" + (f": {others}" if others else "")))
        elif services[target].shards is not None or services[target].protocol == "tcp":
            found.append((where, f"found {target!r}, expected a service without `shards` or `protocol: tcp`"))
        elif not takes_requests(services[target]) and not services[target].routes:
            found.append((where, f"found {target!r}, which has no endpoints"))
    return found
