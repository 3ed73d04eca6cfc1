"""Serializes outgoing heads: removes hop-by-hop fields, and adds Via and forwarding fields (RFC 9110 section 7.6)."""

from collections.abc import Callable
from typing import Final

from agent.core.http import fields as f
from agent.core.http.fields import Field, value_of
from agent.core.http.head import RequestHead, ResponseHead
from agent.core.http.proxy_only import without_proxy_only
from agent.proxy.http.config import HeaderPolicy
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.http.gateways import ends_with_client, gateway_chain, may_be_gateway
from agent.proxy.http.trace import has_trace

FRAME_NONE: Final = 0
"""No framing header, because there is no body (1xx, 204, 304, or a HEAD response without a length)."""
FRAME_LENGTH: Final = 1
"""The message's own Content-Length, or 0."""
FRAME_CHUNKED: Final = 2
FRAME_CLOSE: Final = 3

_CRLF: Final = b"\r\n"
_NO_OPTIONS: Final[frozenset[bytes]] = frozenset()
_CONDITIONALS: Final = frozenset({b"if-match", b"if-none-match", b"if-modified-since", b"if-unmodified-since", b"if-range", b"range"})

_FRAMING: Final = f.CONTENT_LENGTH | f.TRANSFER_ENCODING
"""Regenerated from the parsed framing, so that no Connection option, rule or plugin can remove it."""
_REQUEST_DROPS: Final = f.HOST | f.CONNECTION | f.HOP | _FRAMING | f.VIA | f.FORWARDED | f.DEADLINE | f.WHY | f.TE | f.TRAILER | f.SHARD
_TRACE: Final = f.TRACEPARENT | f.TRACESTATE
_RESPONSE_DROPS: Final = f.CONNECTION | f.HOP | _FRAMING | f.VIA | f.CACHE_STATUS | f.SERVER | f.TRAILER | f.SHARD | f.UNDELIVERED


def request_prefix(
    head: RequestHead,
    policy: HeaderPolicy,
    target: bytes,
    authority: bytes,
    client: bytes,
    edits: HeaderEdits | None,
    extra: list[Field],
    *,
    strip_conditionals: bool,
    removed: frozenset[bytes] = _NO_OPTIONS,
    https: bool = False,
    keeps_path_variables: bool = False,
    is_last_hop: bool = False,
) -> bytes:
    """Return the upstream request line and fields without the final empty line, so that the caller can append per-request fields.

    `target` and `authority` are the values after any rewrite. `client` is the client's address, or empty if unknown. Plugin fields in
    `extra` replace the client's fields of the same name, and those in `removed` are omitted. `strip_conditionals` omits If-* and Range for
    the agent's own revalidation. `keeps_path_variables` is explained in `agent.core.http.proxy_only`. With `is_last_hop`, the
    application gets a gateway's X-Forwarded-For without a further entry.
    """
    lines = [b"%b %b HTTP/1.1" % (head.method, target), b"Host: " + authority]
    fields = head.fields
    named = head.named_by_connection()
    if named:  # before the edits, so that a client cannot remove configured headers
        fields = [field for field in fields if field.name not in named]
    if head.flags & f.PROXY_ONLY:
        is_gateway = may_be_gateway(client, policy)
        fields = without_proxy_only(fields, keeps_forwarded=is_gateway, keeps_path_variables=keeps_path_variables)
    if edits is not None:
        fields = edits.apply(fields)
    drops = _REQUEST_DROPS
    if head.flags & _TRACE and not has_trace(head):
        drops |= _TRACE
    has_removed = len(removed) > 0
    for field in fields:
        if field.flags & drops and not _kept_in_request(field, head.chunked, client, policy):
            continue
        if (has_removed and field.name in removed) or (strip_conditionals and field.name in _CONDITIONALS):
            continue
        if len(extra) == 0 or value_of(extra, field.name) is None:
            lines.append(field.line)
    for field in extra:
        if not field.flags & _FRAMING:
            lines.append(field.line)
    if head.chunked:
        lines.append(b"Transfer-Encoding: chunked")
    elif head.content_length >= 0:
        lines.append(b"Content-Length: %d" % head.content_length)
    if head.upgrade:
        lines.append(b"Connection: upgrade")
        lines.append(b"Upgrade: " + head.upgrade)
    elif head.flags & f.TE and b"trailers" in (head.get(b"te") or b"").lower():
        lines.append(b"Connection: TE")
        lines.append(b"TE: trailers")
    lines.append(SUFFIXES.tail(head, policy, client, https, is_last_hop))
    return _CRLF.join(lines)


def _tail(head: RequestHead, policy: HeaderPolicy, client: bytes, scheme: bytes, is_last_hop: bool) -> bytes:
    lines: list[bytes] = []
    if policy.via:
        lines.append(_via(head.get(b"via") if head.flags & f.VIA else None, head.minor, policy.via))
    elif head.flags & f.VIA:
        lines.append(b"Via: " + (head.get(b"via") or b""))
    _forwarded(lines, head, policy, client, scheme, is_last_hop)
    lines.append(b"")
    return _CRLF.join(lines)


TAILS_MAX: Final = 1024
TAIL_KEY_BYTES_MAX: Final = 768
_HOPS: Final = f.VIA | f.FORWARDED


class HeaderSuffixes:
    """Memoizes the Via and forwarding lines, which are the same for most requests from one client or sidecar."""

    def __init__(self) -> None:
        self.policy: HeaderPolicy | None = None
        self.known: dict[bytes, bytes] = {}
        self.last_client = b""
        self.last_host = b""
        self.last_tail = b""
        """Of the last request that came directly from its client, in plain HTTP/1.1."""
        self.warn: Callable[..., None] | None = None
        """Logs the first X-Forwarded-Proto that an unlisted proxy loses."""

    def tail(self, head: RequestHead, policy: HeaderPolicy, client: bytes, https: bool, is_last_hop: bool) -> bytes:
        if policy is not self.policy or len(self.known) >= TAILS_MAX:
            self.policy = policy
            self.known = {}
            self.last_tail = b""
        is_direct = head.minor == 1 and not https and not head.flags & _HOPS
        if is_direct and len(self.last_tail) > 0 and client == self.last_client and head.host == self.last_host:
            return self.last_tail
        scheme = b"https" if https else b"http"
        parts = [client, head.host, scheme, b"1" if head.minor == 1 else b"0", b"last" if is_last_hop else b""]
        for field in head.fields:
            if field.flags & _HOPS:
                parts.append(field.line)
        key = b"\n".join(parts)
        tail = self.known.get(key)
        if tail is None:
            tail = _tail(head, policy, client, scheme, is_last_hop)
            self._report_replaced_scheme(head, policy, client, scheme)
            if len(key) <= TAIL_KEY_BYTES_MAX:
                self.known[key] = tail
        if is_direct:
            self.last_client = client
            self.last_host = head.host
            self.last_tail = tail
        return tail

    def _report_replaced_scheme(self, head: RequestHead, policy: HeaderPolicy, client: bytes, scheme: bytes) -> None:
        """An application that redirects to HTTPS would loop, with nothing to show why."""
        warn = self.warn
        if warn is None or not policy.trust_forwarded:
            return
        claimed = head.get(b"x-forwarded-proto")
        if claimed is not None and claimed.lower() != scheme and not may_be_gateway(client, policy):
            self.warn = None
            remedy = "if this peer is your CDN or load balancer, add its network to headers.trusted_proxies"
            warn("X-Forwarded-Proto replaced", peer=client.decode("latin-1"), remedy=remedy)


SUFFIXES: Final = HeaderSuffixes()


def _kept_in_request(field: Field, chunked: bool, client: bytes, policy: HeaderPolicy) -> bool:
    """Return whether to keep a normally dropped field: Trailer with a chunked body, or a trusted X-Forwarded-Port."""
    if field.flags & f.TRAILER:
        return chunked
    return field.flags & f.FORWARDED != 0 and field.name == b"x-forwarded-port" and may_be_gateway(client, policy)


VIAS_MAX: Final = 64
_hops: Final[dict[str, bytes]] = {}
"""The agent's own entry in Via for HTTP/1.1, by pseudonym."""


def _via(earlier: bytes | None, minor: int, pseudonym: str) -> bytes:
    own = _hops.get(pseudonym) if minor == 1 else None
    if own is None:
        own = b"1.%d %b" % (minor, pseudonym.encode("latin-1"))
        if minor == 1 and len(_hops) < VIAS_MAX:
            _hops[pseudonym] = own
    return b"".join([b"Via: ", earlier, b", ", own]) if earlier else b"Via: " + own


def _forwarded(lines: list[bytes], head: RequestHead, policy: HeaderPolicy, client: bytes, scheme: bytes, is_last_hop: bool) -> None:
    """Append the de facto standard X-Forwarded-* fields and Forwarded (RFC 7239)."""
    mode = policy.forwarded
    has_claims = policy.trust_forwarded and head.flags & f.FORWARDED != 0
    keep = has_claims and may_be_gateway(client, policy)
    if keep and mode != "both":
        for field in head.fields:
            if field.flags & f.FORWARDED and _passes_unchanged(field.name, mode):
                lines.append(field.line)
    if mode == "x-forwarded" or mode == "both":
        chain = (head.get(b"x-forwarded-for") or b"") if has_claims else b""
        is_complete = False
        if keep and is_last_hop:
            chain = gateway_chain(head, client, policy)
            is_complete = ends_with_client(chain)
        if client and not is_complete:
            chain = chain + b", " + client if chain else client
        if chain:
            lines.append(b"X-Forwarded-For: " + chain)
        lines.append(b"X-Forwarded-Proto: " + ((head.get(b"x-forwarded-proto") if keep else None) or scheme))
        host = (head.get(b"x-forwarded-host") if keep else None) or head.host
        if host:
            lines.append(b"X-Forwarded-Host: " + host)
    if mode == "forwarded" or mode == "both":
        own = b"for=%b;proto=%b" % (_node(client), scheme)
        if head.authority:
            own += b';host="%b"' % head.authority
        earlier = head.get(b"forwarded") if keep else None
        lines.append(b"Forwarded: " + (earlier + b", " + own if earlier else own))


def _node(client: bytes) -> bytes:
    return b'"[%b]"' % client if b":" in client else client or b"unknown"


def _passes_unchanged(name: bytes, mode: str) -> bool:
    """Whether a trusted forwarding field is of a kind that the agent does not write in this mode."""
    if name == b"x-forwarded-port":
        return False  # `_kept_in_request` has kept it
    if mode == "x-forwarded":
        return name == b"forwarded"
    return mode == "off" or (name.startswith(b"x-forwarded-") and b"_" not in name)


def forward_response_head(
    head: ResponseHead,
    policy: HeaderPolicy,
    edits: HeaderEdits | None,
    own: bytes,
    framing: int,
    client_minor: int,
    keep_alive: bool,
    date: bytes,
) -> bytes:
    """Serialize a response head for the client, including the final empty line.

    `own` holds the agent's serialized lines, such as Cache-Status. `framing` is a FRAME_* value. `date` is used if the response has no Date
    (RFC 9110 section 6.6.1).
    """
    shared = not head.flags & f.CACHE_STATUS and head.flags & f.DATE != 0
    memo_key = framing << 2 | client_minor << 1 | keep_alive
    if shared and head.wire_policy is policy and head.wire_edits is edits and head.wire_for == memo_key:
        return b"%b%b\r\n" % (head.wire, own)
    lines = _response_lines(head, policy, edits, framing)
    flags = head.flags
    if not flags & f.DATE and head.status >= 200:
        lines.append(b"Date: " + date)
    if framing == FRAME_CHUNKED:
        lines.append(b"Transfer-Encoding: chunked")
    elif framing == FRAME_LENGTH:
        lines.append(head.length_line or b"Content-Length: %d" % max(head.content_length, 0))
    via = policy.via
    if via:
        lines.append(_via(head.get(b"via") if flags & f.VIA else None, head.minor, via))
    elif flags & f.VIA:
        lines.append(b"Via: " + (head.get(b"via") or b""))
    if flags & f.CACHE_STATUS and not own:
        lines.append(b"Cache-Status: " + (head.get(b"cache-status") or b""))
    elif flags & f.CACHE_STATUS:
        # RFC 9211 section 2: the list begins with the cache closest to the origin.
        own = b"Cache-Status: " + (head.get(b"cache-status") or b"") + _CRLF + own
    if not keep_alive:
        lines.append(b"Connection: close")
    elif client_minor == 0:
        lines.append(b"Connection: keep-alive")
    lines.append(b"")
    wire = _CRLF.join(lines)
    if shared:
        head.wire = wire
        head.wire_policy = policy
        head.wire_edits = edits
        head.wire_for = memo_key
    return wire + own + _CRLF


def _response_lines(head: ResponseHead, policy: HeaderPolicy, edits: HeaderEdits | None, framing: int) -> list[bytes]:
    """Return the status line and the upstream fields that are forwarded."""
    lines = [head.status_line]
    fields = head.fields
    if head.flags & _RESPONSE_DROPS:
        named = head.named_by_connection()
        if named:
            fields = [field for field in fields if field.name not in named]
    if edits is not None:
        fields = edits.apply(fields)
    if head.flags & _RESPONSE_DROPS:
        for field in fields:
            if not field.flags & _RESPONSE_DROPS or _kept_in_response(field, policy, framing):
                lines.append(field.line)
    else:
        for field in fields:
            if not field.flags & _FRAMING:
                lines.append(field.line)
    return lines


def _kept_in_response(field: Field, policy: HeaderPolicy, framing: int) -> bool:
    if field.flags & f.TRAILER:
        return framing == FRAME_CHUNKED
    return bool(field.flags & f.SERVER) and policy.server == "pass"


def has_passed_more_than(times: int, head: RequestHead, pseudonym: str) -> bool:
    """Return whether more than this many Via entries have the pseudonym."""
    via = head.get(b"via") or b""
    if len(via) <= times * len(pseudonym):
        return False
    own = pseudonym.encode("latin-1")
    count = 0
    for hop in via.split(b","):
        words = hop.split()
        if len(words) >= 2 and words[1] == own:
            count += 1
    return count > times
