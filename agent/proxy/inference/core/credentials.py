"""Keeps a client's credentials for one model provider from reaching another.

Providers and gateways each invent their own names for credentials, so a request that was meant for another provider keeps only the names
that are known to hold none. One that was meant for this provider loses only the names that look like credentials.
"""

import re
from typing import Final, NamedTuple

from agent.core.http.fields import Field, make_field
from agent.core.http.head import ResponseHead, parse_response_head
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.table import RouteTarget

_NEUTRAL_HEADER: Final = re.compile(
    rb"host|connection|te|transfer-encoding|expect|content-(?:type|length|encoding|language)|accept(?:-encoding|-language|-charset)?"
    rb"|user-agent|origin|cache-control|pragma|last-event-id|(?:x-)?idempotency-key"
    rb"|via|forwarded|x-forwarded-(?:for|proto|host|port)|x-(?:client-)?request-id"
    rb"|traceparent|tracestate|b3|x-b3-[a-z]+"
    rb"|x-request-timeout-ms|x-priority|x-pilotfish-(?:why|mirror|complexity|request-type)"
    rb"|openai-beta|anthropic-(?:version|beta|dangerous-direct-browser-access)|x-stainless-[a-z-]+"
    rb"|x-goog-api-client|upgrade|sec-websocket-(?:key|version|extensions)"
)
_NEUTRAL_PARAMETER: Final = re.compile(
    rb"api-version|beta|stream|starting_after|include(?:\[\]|%5[bB]%5[dD]|_obfuscation)?|after|before|limit|order"
    rb"|(?:\$|%24)?alt|model|intent"
)
_NEUTRAL_SUBPROTOCOL: Final = re.compile(rb"realtime|openai-beta\.[\w-]+")
_CREDENTIAL: Final = re.compile(
    rb"auth|key|token|secret|cookie|credential|passw|signature|session|jwt|assertion|csrf|xsrf|principal"
    rb"|organi[sz]ation|project|account|tenant|workspace|subscription|billing|bill-to"
    rb"|\A(?:x-amz-|x-goog-|cf-access-|sig\Z|code\Z)"
)
_SECRET: Final = re.compile(
    rb"auth(?!or\b|ority\b)|(?<!cache-)(?<!idempotency-)(?<!routing-)key|token|secret|cookie|credential|passw|signature|jwt"
)
"""The credentials that prove something. The others, such as a tenant, only select an account."""


class Sharing(NamedTuple):
    """The credentials that a service loses when it serves another service's route."""

    drops_inherited: bool = False
    """Those in that route's header rules."""
    drops_client: bool = False
    keeps_unknown: bool = True


_EVERYTHING: Final = Sharing()


def _is_credential(name: bytes) -> bool:
    return _CREDENTIAL.search(name) is not None and not name.endswith(b"idempotency-key")


def _is_kept(name: bytes, neutral: re.Pattern[bytes], keeps_unknown: bool) -> bool:
    if neutral.fullmatch(name):
        return True
    return keeps_unknown and not _is_credential(name.lower())


def fields_without_credentials(fields: list[Field], keeps_unknown: bool) -> list[Field]:
    kept = []
    for field in fields:
        if field.name == b"sec-websocket-protocol":  # a browser cannot set headers, so it sends its key as a subprotocol
            names = [name.strip() for name in field.value.split(b",")]
            names = [name for name in names if _is_kept(name, _NEUTRAL_SUBPROTOCOL, keeps_unknown)]
            if names:
                kept.append(make_field(b"Sec-WebSocket-Protocol", b", ".join(names)))
        elif _is_kept(field.name, _NEUTRAL_HEADER, keeps_unknown):
            kept.append(field)
    return kept


def target_without_credentials(target: bytes, keeps_unknown: bool) -> bytes:
    path, _, query = target.partition(b"?")
    pairs = filter(None, query.split(b"&"))
    kept = [pair for pair in pairs if _is_kept(pair.partition(b"=")[0], _NEUTRAL_PARAMETER, keeps_unknown)]
    return path + b"?" + b"&".join(kept) if kept else path


def response_without_cookies(head: ResponseHead) -> ResponseHead:
    """The client would send another provider's cookies to the one that it addresses."""
    lines = [field.line for field in head.fields if field.name != b"set-cookie"]
    if len(lines) == len(head.fields):
        return head
    status_line = b"HTTP/1.%d %d %b" % (head.minor, head.status, head.reason)
    return parse_response_head(b"\r\n".join([status_line, *lines, b"", b""]), b"POST", len(lines))


def may_receive_credentials(destination: Cluster, route: RouteTarget, intended: Cluster | None, *, has_key: bool = False) -> bool:
    """Whether the client's credentials may go to `destination`, which `route` leads to.

    `intended` is the service that the client holds them for, or None if the request has only passed services without endpoints.
    `has_key` means that a plugin gives the destination a key of its own.
    """
    config = destination.service.model_api
    if config is not None and config.client_credentials != "auto":
        return config.client_credentials == "pass"
    if has_key or _has_own_credentials(route):
        return False
    return intended is None or _provider(intended) == _provider(destination)


def sharing_of(
    source: RouteTarget, owner: Cluster, route: RouteTarget, destination: Cluster, intended: Cluster | None, *, has_key: bool = False
) -> Sharing:
    """Decide what `destination`, whose own route is `route`, gets when it serves `owner`'s route `source`.

    Two versions of an application share everything, unless the second has other keys. Its users
    must stay signed in even then. Model APIs share them only within one domain.
    """
    config = destination.service.model_api
    is_model = config is not None or owner.service.model_api is not None
    if route is source or (not is_model and not has_key and route.request_edits is None):
        return _EVERYTHING
    has_other_keys = has_key or sets_other_keys(route, source)
    if not is_model:
        is_elsewhere = intended is not None and _provider(intended) != _provider(destination)
        return Sharing(has_other_keys, has_other_keys and is_elsewhere)
    mode = config.client_credentials if config is not None else "auto"
    if mode == "pass":
        return Sharing(has_other_keys)
    is_foreign = intended is not None and not _is_one_operator(intended, destination)
    leaves_owner = bool(owner.endpoints or owner.service.endpoints) and not _is_one_operator(owner, destination)
    drops_client = mode == "drop" or has_other_keys or is_foreign
    return Sharing(has_other_keys or leaves_owner, drops_client, keeps_unknown=intended is None)


def inherited_edits(source: RouteTarget, route: RouteTarget, sharing: Sharing) -> HeaderEdits | None:
    """Return the header rules of `source` that still apply at the service of `route`."""
    edits = source.request_edits
    if edits is None or not sharing.drops_inherited:
        return edits
    kept = fields_without_credentials(edits.written(), sharing.keeps_unknown)
    rules = source.scope.route.request_headers
    if rules is not None and source.sole_destination == route.service and not _secrets(route):
        names = {name.lower().encode("latin-1") for name in (*rules.set, *rules.add)}
        kept += [field for field in edits.written() if field.name in names]  # they can be for no other
    return edits.only(kept)


def is_secret(name: bytes) -> bool:
    return _SECRET.search(name) is not None


def _secrets(route: RouteTarget, ignored: frozenset[bytes] = frozenset()) -> dict[bytes, bytes]:
    fields = route.request_edits.written() if route.request_edits is not None else []
    return {field.name: field.value for field in fields if is_secret(field.name) and field.line not in ignored}


def sets_other_keys(route: RouteTarget, source: RouteTarget) -> bool:
    """Return whether a route has keys that do not just repeat those of `source`, or of its service."""
    own, inherited = _secrets(route, source.overridden_lines()), _secrets(source)
    if route.scope.service.request_headers == source.scope.service.request_headers:
        return any(inherited.get(name) != value for name, value in own.items())
    return bool(own) and own != inherited


def secret_names(route: RouteTarget) -> frozenset[bytes]:
    """Return the headers in which a route sends its own keys."""
    return frozenset(_secrets(route))


def intended_among(router: Cluster, destinations: list[tuple[Cluster, RouteTarget]]) -> Cluster:
    """The service that a client's credentials are for, if its request names no model. That is the router's if several providers qualify."""
    takers = [cluster for cluster, route in destinations if may_receive_credentials(cluster, route, None)]
    return takers[0] if len({_provider(cluster) for cluster in takers}) == 1 else router


def _has_own_credentials(route: RouteTarget) -> bool:
    edits = route.request_edits
    return edits is not None and any(_is_credential(field.name) for field in edits.written())


def _is_one_operator(first: Cluster, second: Cluster) -> bool:
    """Return whether the second service's TLS hosts are the first one's, or lie beside or just below them."""
    known, hosts = _provider(first), _provider(second)
    domains = known | {_parent_domain(host) for host in known}
    return bool(known) == bool(hosts) and all(host in domains or _parent_domain(host) in domains for host in hosts)


def _parent_domain(host: str) -> str:
    """Return the host without its first label, unless it is an address or that leaves a suffix such as `co.uk`."""
    parent = host.rstrip(".").partition(".")[2]
    is_suffix = "." not in parent or re.fullmatch(r"\w{2,3}\.\w\w", parent) is not None
    return host if is_suffix or parent[-1].isdigit() else parent


def _provider(cluster: Cluster) -> frozenset[str]:
    """The names that a service's TLS certificates are checked against. All services without TLS count as one operator's own."""
    tls = cluster.service.tls
    if tls is None:
        return frozenset()
    names = {tls.server_name or endpoint.name or endpoint.host for endpoint in cluster.endpoints}
    return frozenset(names or {cluster.name})  # a name that has not resolved yet matches no other service
