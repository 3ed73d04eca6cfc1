"""Expresses the Gateway API's CORS filter as routes: for each allowed origin, one that answers preflights and one that adds headers."""

from typing import Any, Final

from msgspec import Struct

ANY: Final = "*"
_ALLOW_ORIGIN: Final = "Access-Control-Allow-Origin"
_ALLOW_CREDENTIALS: Final = "Access-Control-Allow-Credentials"


class Cors(Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Routes set only fixed header values, so this refuses the wildcards for which a response must repeat part of the request."""

    allow_origins: tuple[str, ...] = ()
    allow_credentials: bool = False
    allow_methods: tuple[str, ...] = ()
    allow_headers: tuple[str, ...] = ()
    expose_headers: tuple[str, ...] = ()
    max_age: int = 5

    def __post_init__(self) -> None:
        if any(ANY in origin and origin != ANY for origin in self.allow_origins):
            raise ValueError("a wildcard inside an origin is unsupported")
        if self.allow_credentials and ANY in (*self.allow_origins, *self.allow_methods, *self.allow_headers, *self.expose_headers):
            raise ValueError("a wildcard together with allowCredentials is unsupported")


def with_cors(route: dict[str, Any], cors: Cors) -> list[dict[str, Any]]:
    """The routes that replace `route`, in order. Other origins get no permission, whatever the backend sends."""
    origins = (ANY,) if ANY in cors.allow_origins else tuple(_as_browsers_send(origin) for origin in cors.allow_origins)
    preflight_headers = {
        "Access-Control-Allow-Methods": ", ".join(cors.allow_methods),
        "Access-Control-Allow-Headers": ", ".join(cors.allow_headers),
        "Access-Control-Max-Age": str(cors.max_age),
    }
    exposed = {"Access-Control-Expose-Headers": ", ".join(cors.expose_headers)}
    credentials = {_ALLOW_CREDENTIALS: "true"} if cors.allow_credentials else {}
    preflights, requests = [], []
    for origin in origins:
        permission = {_ALLOW_ORIGIN: origin, **credentials}
        preflights.append(_with_headers(_preflight(route, origin), permission | preflight_headers))
        headers = route["match"]["headers"]
        is_matchable = origin == ANY or headers.get("origin", origin) == origin
        if is_matchable:
            match = {**route["match"], "headers": {"origin": origin, **headers}}
            requests.append(_with_headers({**route, "match": match}, permission | exposed))
    refused_preflight = _with_headers(_preflight(route, ANY), {})
    return [*preflights, refused_preflight, *requests, _with_headers(route, {})]


def _as_browsers_send(origin: str) -> str:
    origin = origin.lower()
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")


def _preflight(route: dict[str, Any], origin: str) -> dict[str, Any]:
    """A preflight has the path and query of the request that it announces, but not its method or headers."""
    methods = route["match"]["methods"]
    headers = {"origin": origin, "access-control-request-method": methods[0] if methods else ANY}
    return {"name": route["name"], "match": {**route["match"], "methods": ["OPTIONS"], "headers": headers}, "respond": {"status": 200}}


def _with_headers(route: dict[str, Any], headers: dict[str, str]) -> dict[str, Any]:
    """The route with these response headers, except empty ones, in place of the backend's own permission."""
    rules = route.get("response_headers", {})
    added = dict(rules.get("add", {}))
    vary = next((name for name in added if name.lower() == "vary"), "Vary")
    added[vary] = f"{added[vary]}, Origin" if vary in added else "Origin"
    replaced = {**rules.get("set", {}), **{name: value for name, value in headers.items() if value}}
    removed = [*rules.get("remove", ()), *(name for name in (_ALLOW_ORIGIN, _ALLOW_CREDENTIALS) if name not in replaced)]
    return {**route, "response_headers": {"set": replaced, "add": added, "remove": removed}}
