"""Rewrites spellings that other tools use (endpoint URLs, wildcard prefixes) to the canonical form before validation."""

import re
from typing import Any, Final

from agent.app.registry import PEER_PORTS
from agent.core.host_port import split_address
from agent.fleet.ports import in_ranges

_HTTP_URL: Final = re.compile(r"http://(\[[^/\]]+\]|[^/:@?#]+)(:[0-9]+)?/?", re.IGNORECASE)
_HTTPS_URL: Final = re.compile(_HTTP_URL.pattern.replace("http", "https"), re.IGNORECASE)
_WILDCARDS: Final = ("/*", "/**")


def normalize(document: dict[str, Any]) -> list[tuple[str, str]]:
    """Rewrite the document in place and return warnings as (path, message). Values that failed to parse are None."""
    warnings = []
    _fixed_peer_ports(document)
    _drop_destinations_without_url(document)
    services = {f"services.{name}": service for name, service in document.get("services", {}).items()}
    for path, service in {**services, "application": document.get("application")}.items():
        if not service:
            continue
        if "endpoints" in service:
            _https_endpoints(service)
            service["endpoints"] = [_endpoint(item) for item in service["endpoints"]]
        for index, route in enumerate(service.get("routes", ())):
            if route and route.get("match"):
                _wildcard_prefix(route)
                warnings += [
                    (f"{path}.routes[{index}].match.{field}", "* matches only a literal asterisk here; use `prefix: /path/*` or `regex`")
                    for field in ("path", "prefix")
                    if "*" in route["match"].get(field, "")
                ]
    return warnings


def _drop_destinations_without_url(document: dict[str, Any]) -> None:
    """``url: ${NAME:-}`` lets one file serve deployments with and without the destination."""
    webhooks = (document.get("documents") or {}).get("webhooks") or {}
    for name, webhook in list(webhooks.items()):
        if webhook and webhook.get("url") == "":
            del webhooks[name]
    access = document.get("access") or {}
    if (access.get("audit") or {}).get("url") == "":
        del access["audit"]


def _fixed_peer_ports(document: dict[str, Any]) -> None:
    """Where every other port is intercepted, a listener that would pick a free port takes its declared one."""
    excluded, cluster = (document.get("identity") or {}).get("excluded_ports"), document.get("cluster")
    if not excluded or None in excluded or not isinstance(cluster, dict):
        return
    host, _ = split_address(str(cluster.get("bind") or "0.0.0.0:0"))
    for port in PEER_PORTS:
        name, _, field = port.setting.partition(".")
        section = document.get(name)
        if port.picks_free_port and isinstance(section, dict) and not section.get(field) and in_ranges(port.number, excluded):
            section[field] = f"{host}:{port.number}"


def _https_endpoints(service: dict[str, Any]) -> None:
    """Turn on TLS if every endpoint is an https URL. Validation rejects a mixture."""
    items = service["endpoints"]
    urls = [url for item in items if (url := _HTTPS_URL.fullmatch(str(item.get("address") if isinstance(item, dict) else item)))]
    if not urls or len(urls) < len(items):
        return
    addresses = [url[1] + (url[2] or ":443") for url in urls]
    service["endpoints"] = [{**item, "address": new} if isinstance(item, dict) else new for item, new in zip(items, addresses, strict=True)]
    service["tls"] = {"host": addresses[0].removesuffix(":443") if len(addresses) == 1 else "", **(service.get("tls") or {})}


def _endpoint(item: Any) -> Any:
    if isinstance(item, dict) and "address" in item:
        return {**item, "address": _endpoint(item["address"])}
    url = _HTTP_URL.fullmatch(item) if isinstance(item, str) else None
    return url[1] + (url[2] or ":80") if url else item


def _wildcard_prefix(route: dict[str, Any]) -> None:
    match, rewrite = route["match"], route.get("rewrite") or {}
    if match.get("prefix", "").endswith(_WILDCARDS):
        match["prefix"] = match["prefix"].rstrip("*")
        if rewrite.get("prefix"):  # the matched prefix includes the slash, so its replacement needs one too
            rewrite["prefix"] = rewrite["prefix"].rstrip("*").removesuffix("/") + "/"
