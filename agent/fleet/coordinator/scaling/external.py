"""Serves `external.metrics.k8s.io/v1beta1`, so an HPA can follow the coordinator's recommendations.

Source: k8s.io/metrics, `pkg/apis/external_metrics/v1beta1`. The Kubernetes API server proxies HPA requests to the registered
`APIService`, with a client certificate from the aggregation layer's request header CA.
"""

import asyncio
import re
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from aiohttp import web

from agent.fleet.coordinator.scaling.config import ExternalMetrics
from agent.fleet.coordinator.scaling.policy import ScalingStatus
from agent.fleet.coordinator.scaling.status_cache import StatusCache, in_namespace
from agent.fleet.coordinator.store.interfaces import StoreError

GROUP: Final = "external.metrics.k8s.io"
VERSION: Final = f"{GROUP}/v1beta1"
REPLICAS: Final = "pilotfish_replicas"
LOAD: Final = "pilotfish_load_ahead"
LABEL: Final = "service"
_TERM: Final = re.compile(r"\s*([A-Za-z0-9./_-]+)\s*==?\s*([A-Za-z0-9._-]*)\s*")


async def allowed_names(config: ExternalMetrics) -> tuple[str, ...]:
    """The common names under which the Kubernetes API server may call the external metrics API.

    Empty allows every client of a trusted CA, as in Kubernetes. Raises OSError if the names are unknown.
    """
    if not config.names_file:
        return config.tls.names
    try:
        text = await asyncio.to_thread(Path(config.names_file).read_bytes)
        return msgspec.json.decode(text, type=tuple[str, ...])
    except (OSError, msgspec.DecodeError) as error:
        if config.tls.names:
            return config.tls.names
        raise OSError(f"cannot read external_metrics.names_file: {error}") from None


def application(status_cache: StatusCache, config: ExternalMetrics) -> web.Application:
    """Build the app. With `tls.authorities`, it requires a trusted client certificate with an allowed common name."""

    @web.middleware
    async def admit(request: web.Request, handler: Any) -> web.StreamResponse:
        if config.tls.authorities and (refusal := await _refusal(request, config)) is not None:
            return refusal
        try:
            return await handler(request)  # type: ignore[no-any-return]
        except web.HTTPNotFound:
            return _status(404, "NotFound", "the server could not find the requested resource")

    app = web.Application(middlewares=[admit], client_max_size=4_096)
    app.router.add_get("/healthz", _healthz)
    for path, document in _DISCOVERY.items():
        app.router.add_get(path, partial(_document, document))
    app.router.add_get(f"/apis/{VERSION}/namespaces/{{namespace}}/{{metric}}", partial(_values, status_cache))
    return app


async def _refusal(request: web.Request, config: ExternalMetrics) -> web.Response | None:
    """The response to a client that is not allowed, or None."""
    peer = request.transport.get_extra_info("peercert") if request.transport is not None else None
    if not peer:
        return _status(401, "Unauthorized", "a client certificate is needed")
    try:
        names = await allowed_names(config)
    except OSError as error:
        return _status(503, "ServiceUnavailable", str(error))
    if names and _common_name(peer) not in names:
        return _status(403, "Forbidden", f"the certificate's common name is not one of {', '.join(names)}")
    return None


async def _values(status_cache: StatusCache, request: web.Request) -> web.Response:
    """Return metric values. Errors are returned as a `Status`, on which an HPA keeps its replica count."""
    metric = request.match_info["metric"]
    if metric not in (REPLICAS, LOAD):
        return _status(404, "NotFound", f"found metric {metric[:80]!r}, expected {REPLICAS} or {LOAD}")
    try:
        wanted = selector(request.query.get("labelSelector", ""))
    except ValueError as error:
        return _status(400, "BadRequest", str(error))
    if wanted.keys() - {LABEL}:
        return _status(400, "BadRequest", f"found labels {sorted(wanted)}, expected {LABEL}")
    try:
        statuses = await status_cache.standings()
    except StoreError as error:
        return _status(503, "ServiceUnavailable", str(error))
    if LABEL in wanted:
        statuses = in_namespace(statuses, request.match_info["namespace"])
    found = {name: status for name, status in sorted(statuses.items()) if wanted.get(LABEL, name) == name}
    items = [item for name, status in found.items() if (item := _item(metric, name, status)) is not None]
    if not items:
        return _status(404, "NotFound", f"no fresh decision of the coordinator for {wanted.get(LABEL, 'any service')} in this namespace")
    if len(items) > 1:  # an HPA would sum them
        text = f"labelSelector: found none, expected a selector such as {LABEL}={next(iter(found))}: there are {len(items)} services"
        return _status(400, "BadRequest", text)
    return web.json_response({"kind": "ExternalMetricValueList", "apiVersion": VERSION, "metadata": {}, "items": items})


def _item(metric: str, service: str, status: ScalingStatus) -> dict[str, Any] | None:
    value = status.replicas if metric == REPLICAS else status.predicted_load
    if value is None:
        return None
    at = datetime.fromtimestamp(int(status.at), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {"metricName": metric, "metricLabels": {LABEL: service}, "timestamp": at, "value": quantity(value)}


def quantity(value: float) -> str:
    """Format a Kubernetes quantity: an integer, or thousandths."""
    return str(int(value)) if value == int(value) else f"{round(value * 1000)}m"


def selector(text: str) -> dict[str, str]:
    """Parse an equality label selector such as `service=web`. Raises ValueError for other kinds."""
    found = {}
    for term in text.split(",") if text.strip() else ():
        match = _TERM.fullmatch(term)
        if match is None:
            raise ValueError(f"labelSelector: found {text[:200]!r}, expected a selector such as {LABEL}=web")
        found[match.group(1)] = match.group(2)
    return found


def _common_name(peer: Any) -> str:
    return next((value for part in (peer or {}).get("subject", ()) for key, value in part if key == "commonName"), "")


def _status(code: int, reason: str, message: str) -> web.Response:
    document = {
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "message": message,
        "reason": reason,
        "code": code,
    }
    return web.json_response(document, status=code)


_VERSIONS: Final = {"groupVersion": VERSION, "version": "v1beta1"}
_GROUP: Final = {"name": GROUP, "versions": [_VERSIONS], "preferredVersion": _VERSIONS}
_RESOURCES: Final = [
    {"name": name, "singularName": "", "namespaced": True, "kind": "ExternalMetricValueList", "verbs": ["get"]} for name in (REPLICAS, LOAD)
]
_DISCOVERY: Final = {
    "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": [_GROUP]},
    f"/apis/{GROUP}": {"kind": "APIGroup", "apiVersion": "v1", **_GROUP},
    f"/apis/{VERSION}": {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": VERSION, "resources": _RESOURCES},
    "/openapi/v2": {"swagger": "2.0", "info": {"title": "Pilotfish", "version": "v1beta1"}, "paths": {}},
}
"""The documents that the API server requests from every extension, by path."""


async def _document(document: object, request: web.Request) -> web.Response:
    return web.json_response(document)


async def _healthz(request: web.Request) -> web.Response:
    return web.Response(text="ok")
