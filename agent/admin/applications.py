"""Handlers that applications call: `POST /cache/purge` and `POST /load`."""

import re
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from agent.admin.api import AdminApi, error_response
from agent.admin.responses import LoadTaken, PurgeAcks, Purged
from agent.core.schema import COUNT, FLAG, NUMBER, TEXT, Named, fields, mapping
from agent.core.units import quantity
from agent.proxy.agent_state import LoadReport
from agent.proxy.cache.purging import KINDS, purge, subject
from agent.runtime.bodies import read_json
from agent.runtime.routes import Route

if TYPE_CHECKING:
    from agent.cluster.gossip.interfaces import PurgeResult

WAIT_S_MAX: Final = 60.0
TTL_S_MAX: Final = 3_600.0
METRICS_MAX: Final = 16
METRIC: Final = re.compile(r"[A-Za-z_][0-9A-Za-z_]{0,63}")

# The handlers parse these two bodies field by field.
_DURATION: Final = {"anyOf": [NUMBER, TEXT]}
_SHARE: Final = {"type": "number", "minimum": 0, "maximum": 1}
_PURGE_FIELDS: Final = fields(
    url_=TEXT,
    prefix_=TEXT,
    host_=TEXT,
    tag_=TEXT,
    service_=TEXT,
    all_={"const": True},
    soft_=FLAG,
    cluster_=FLAG,
    wait_=_DURATION,
    after_=TEXT,
)
_PURGE: Final = Named("Purge", {**_PURGE_FIELDS, "oneOf": [{"required": [kind]} for kind in KINDS]})
_LOAD: Final = Named("Load", fields(ai_=_SHARE, in_flight_=COUNT, queue_=COUNT, metrics_=mapping(NUMBER), ttl_=_DURATION))


class InvalidBodyError(Exception):
    """The request body is invalid."""


class PurgeRequest:
    """A validated `POST /cache/purge` body."""

    def __init__(self, body: dict[str, Any]) -> None:
        self.soft = _flag(body, "soft", default=False)
        self.cluster = _flag(body, "cluster", default=True)
        self.waits = "wait" in body
        self.wait_s = _seconds(body, "wait", 0.0, WAIT_S_MAX)
        self.after = _text(body, "after")
        if (self.waits or self.after) and not self.cluster:
            raise InvalidBodyError("wait, after: cannot be used with cluster: false")
        if len(body) != 1 or not body.keys() <= set(KINDS):
            raise InvalidBodyError(f"found {sorted(body) or 'none'}, expected one of {', '.join(KINDS)} (and soft, cluster, wait, after)")
        self.kind, value = next(iter(body.items()))
        if self.kind == "all" and value is not True:
            raise InvalidBodyError(f"all: found {value!r}, expected true")
        if self.kind != "all" and not isinstance(value, str):
            raise InvalidBodyError(f"{self.kind}: found {value!r}, expected text")
        try:
            self.host, self.value = subject(self.kind, value)
        except ValueError as error:
            expected = "http://host/path" if self.kind in ("url", "prefix") else "text"
            raise InvalidBodyError(f"{self.kind}: found {value!r}, expected {expected}: {error}") from None


class ApplicationsApi(AdminApi):
    @Route(
        "POST",
        "/cache/purge",
        "operator",
        "Purge by url, prefix, host, tag, service or all, on every agent",
        Purged,
        errors=(400,),
        body=_PURGE,
    )
    async def purge(self, request: web.Request) -> web.Response:
        try:
            parsed = PurgeRequest(await body_of(request))
        except InvalidBodyError as error:
            return error_response(str(error))
        count = purge(self.agent.path, parsed.kind, parsed.host, parsed.value, parsed.soft)
        acks: PurgeAcks = {}
        peers = self.agent.purge_broadcaster if parsed.cluster else None
        try:
            if peers is not None and (parsed.waits or parsed.after):
                result = await peers.purge_and_wait(parsed.kind, parsed.host, parsed.value, parsed.soft, parsed.wait_s, parsed.after)
                acks = _format_result(result)
            elif peers is not None:
                acks["context"] = peers.purge(parsed.kind, parsed.host, parsed.value, parsed.soft)
            elif parsed.waits:
                acks = PurgeAcks(acked=1, expected_acks=1, missing=[], early=[], context="")
        except ValueError as error:
            return error_response(f"{count} responses were purged here, but the other agents cannot be notified: {error}")
        remote_cache = self.agent.path.remote_cache
        if parsed.waits and remote_cache is not None:
            acks["missing"] += [f"tier {name}" for name in await remote_cache.flush_purges()]
        response: Purged = {"purged": count, "soft": parsed.soft, **acks}
        return web.json_response(response)

    @Route("POST", "/load", "agent", "The application reports its own load", LoadTaken, errors=(400, 409), body=_LOAD)
    async def load(self, request: web.Request) -> web.Response:
        if not self.agent.load_listeners:
            return error_response("cannot publish the load report: neither `cluster` nor `control` is configured", 409)
        try:
            body = await body_of(request)
            ttl_s = _seconds(body, "ttl", 30.0, TTL_S_MAX)
            ai = body.pop("ai", None)
            if ai is not None and (isinstance(ai, bool) or not isinstance(ai, int | float) or not 0.0 <= ai <= 1.0):
                raise InvalidBodyError(f"ai: found {ai!r}, expected a share from 0 to 1")
            in_flight, queue = _count(body, "in_flight"), _count(body, "queue")
            metrics = _metrics(body)
            if body:
                raise InvalidBodyError(f"found {sorted(body)}, expected ai, in_flight, queue, metrics, ttl")
            if ai is None and in_flight is None and queue is None and not metrics:
                raise InvalidBodyError("found nothing, expected at least one of ai, in_flight, queue, metrics")
        except InvalidBodyError as error:
            return error_response(str(error))
        for listener in self.agent.load_listeners:
            listener(LoadReport(float(ai) if ai is not None else None, in_flight, queue, metrics, ttl_s))
        return web.json_response(LoadTaken(accepted=True, ttl_s=ttl_s))


def _format_result(result: PurgeResult) -> PurgeAcks:
    """Format a purge's acknowledgements, including those by region in a multi-region cluster."""
    fields: PurgeAcks = {
        "acked": result.acked,
        "expected_acks": result.of,
        "missing": list(result.missing),
        "early": list(result.early),
        "context": result.context,
    }
    if result.regions:
        fields["regions"] = {name: {"acked": each.acked, "expected_acks": each.of} for name, each in result.regions.items()}
        fields["unreachable"] = list(result.unreachable)
    return fields


async def body_of(request: web.Request) -> dict[str, Any]:
    """The JSON object in a request. Raises `InvalidBodyError`."""
    try:
        body = await read_json(request)
    except ValueError as error:
        raise InvalidBodyError(f"the body is not JSON: {error}") from None
    if not isinstance(body, dict):
        raise InvalidBodyError("the body is not a JSON object")
    return body


def _flag(body: dict[str, Any], name: str, *, default: bool) -> bool:
    value = body.pop(name, default)
    if not isinstance(value, bool):
        raise InvalidBodyError(f"{name}: found {value!r}, expected true or false")
    return value


def _text(body: dict[str, Any], name: str) -> str:
    value = body.pop(name, "")
    if not isinstance(value, str):
        raise InvalidBodyError(f"{name}: found {value!r}, expected text")
    return value


def _count(body: dict[str, Any], name: str) -> int | None:
    value = body.pop(name, None)
    if value is not None and (isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= 1_000_000):
        raise InvalidBodyError(f"{name}: found {value!r}, expected a whole number from 0 to 1,000,000")
    return value


def _metrics(body: dict[str, Any]) -> dict[str, float]:
    """Extract the custom metrics used for scaling."""
    found = body.pop("metrics", {})
    if not isinstance(found, dict) or len(found) > METRICS_MAX:
        raise InvalidBodyError(f"metrics: expected an object of at most {METRICS_MAX} numbers")
    for name, value in found.items():
        number = isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value < 1e15
        if METRIC.fullmatch(name) is None or not number:
            raise InvalidBodyError(
                f"metrics: found {name[:80]!r}: {str(value)[:40]}, expected a name like gpu_share and a non-negative number"
            )
    return {name: float(value) for name, value in found.items()}


def _seconds(body: dict[str, Any], name: str, default: float, maximum: float) -> float:
    """Extract a duration in configuration syntax: a string with a unit, or a number of seconds."""
    value = body.pop(name, default)
    seconds = quantity(value, "duration") if isinstance(value, str) else value
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0.0 <= seconds <= maximum:
        raise InvalidBodyError(f"{name}: found {value!r}, expected a duration such as 2s, at most {maximum:g}s")
    return float(seconds)
