"""The warnings of `pilotfish check` about identities, rules and keys that do not reach where a file's author may expect."""

from collections.abc import Iterator, Sequence
from typing import Any

from agent.app.config_env import redact_substitutions
from agent.app.ineffective import Findings
from agent.app.sidecar_auth import is_bundled_auth
from agent.framework.config import Settings
from agent.hooks import Plugin
from agent.proxy.addresses import endpoint_specs
from agent.proxy.inference.core.credentials import inherited_edits, is_secret, secret_names, sharing_of
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import RouteTable, RouteTarget


def access_warnings(settings: Settings, plugins: Sequence[Plugin]) -> list[str]:
    """`plugins` are built from `settings.plugins`."""
    bundled = [(entry.name, plugin) for entry, plugin in zip(settings.plugins, plugins, strict=True) if not entry.path]
    canaries = [canary for name, plugin in bundled if name == "canary" for canary in plugin.config.canaries]
    header_rules = [rule for name, plugin in bundled if name == "header_rules" for rule in plugin.config.rules]
    found = list(_withheld_keys(settings, canaries, header_rules))
    for index, entry in enumerate(settings.plugins):
        if is_bundled_auth(entry):
            found += _removed_identities(settings, plugins[index], header_rules)
            found += _rules_after_rewrites(settings, plugins[index].config, f"plugins[{index}].config")
    return [redact_substitutions(f"{path}: {message}") for path, message in dict.fromkeys(found)]


def _set_by_rules(header_rules: list[Any], service: str) -> set[str]:
    """Return the headers that the `header_rules` plugin sets for a service."""
    rules = [rule for rule in header_rules if not rule.match.services or service in rule.match.services]
    return {name.lower() for rule in rules for name, value in rule.request.set.items() if f"{{header:{name.lower()}}}" not in value.lower()}


def _removed_identities(settings: Settings, auth: Any, header_rules: list[Any]) -> Findings:
    """Find unprotected services that tell users apart by a header that `auth` removes. A sidecar's application keeps its own."""
    if not auth.config.services or settings.listen.ingress is not None:
        return
    named = {*auth.config.services, *(name for rule in auth.config.rules for name in rule.match.services)}
    from_agent = {"x-user-id"} if settings.completions is not None else set()
    for name, service in settings.services.items():
        if name in named or not service.hosts:
            continue
        removed = auth.own_headers - from_agent - _set_by_rules(header_rules, name)
        for header in _key_headers(service):
            if header.lower() in removed:
                remedy = "use another header here, or add the service to auth's `services`"
                yield f"services.{name}", f"tells users apart by {header}, which auth removes from clients' requests; {remedy}"


def _key_headers(service: Service) -> Iterator[str]:
    """The headers by which a service limits, balances, splits or routes."""
    keys = [service.balance.hash_on, *(limit.key for limit in service.rate_limits)]
    for route in service.routes:
        keys += [route.split_on, *(limit.key for limit in route.rate_limits)]
        yield from route.match.headers
    yield from (key.removeprefix("header:") for key in keys if key.startswith("header:"))


def _rules_after_rewrites(settings: Settings, config: Any, at: str) -> Findings:
    """Find rules that name no service, although a rewrite leads to another backend."""
    for name, service in settings.services.items():
        if config.services and name not in config.services:
            continue
        rewriting = [route for route in service.routes if route.rewrite is not None and route.split]
        for route in rewriting:
            backends = sorted({part.service for part in route.split})
            is_covered = not config.services or any(backend in config.services for backend in backends)
            for index, rule in enumerate(config.rules):
                if name not in backends and rule.match.paths and not rule.match.services:
                    verb = "also covers" if is_covered else "may not cover"
                    effect = f"the rule {verb} the paths that {name} rewrites for {', '.join(backends)}"
                    yield f"{at}.rules[{index}].match.services", f"is not set, so {effect}; list the services that the rule guards"


def _withheld_keys(settings: Settings, canaries: list[Any], header_rules: list[Any]) -> Findings:
    """Find model services that serve another provider's route, get none of its keys and have none of their own."""
    if not any(service.model_api is not None for service in settings.services.values()):
        return
    table = RouteTable(settings.services)
    clusters = {name: _cluster(name, service) for name, service in settings.services.items()}
    scoped_rules = [rule for rule in header_rules if rule.match.services]
    for owner, routes in table.services.items():
        chosen = [canary.to for canary in canaries if not canary.match.services or owner in canary.match.services]
        for source in routes.targets():
            names = {*source.destinations, *(mirror.service for mirror in source.mirrors), *chosen}
            for name in sorted(names.intersection(clusters) - {owner}):
                has_key = any(is_secret(header.encode()) for header in _set_by_rules(scoped_rules, name))
                if not has_key and _is_left_without_keys(source, clusters[owner], table.services[name].default, clusters[name]):
                    remedy = "give it a key of its own, or set model_api.client_credentials to pass, or to drop if it needs none"
                    yield f"services.{name}", f"gets no credentials from {owner}, which is in another TLS domain; {remedy}"


def _is_left_without_keys(source: RouteTarget, owner: Cluster, route: RouteTarget, destination: Cluster) -> bool:
    config = destination.service.model_api
    if config is not None and config.client_credentials != "auto":
        return False
    sharing = sharing_of(source, owner, route, destination, owner if owner.endpoints else None)
    joined = source.served_by(route, inherited_edits(source, route, sharing))
    return sharing.drops_client and not secret_names(joined)


def _cluster(name: str, service: Service) -> Cluster:
    cluster = Cluster(name, service, "", 0)
    cluster.update(endpoint_specs(service), 0.0)
    return cluster
