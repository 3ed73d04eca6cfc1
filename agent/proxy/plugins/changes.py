"""Merges the changes that plugins make to a request."""

from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Final

from agent.core.http.fields import CREDENTIAL, RANGE, Field, make_field
from agent.core.http.head import RequestHead
from agent.hooks import ResponseFilter
from agent.proxy.http.spellings import Spellings
from agent.proxy.inference.core.credentials import is_secret
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.inflater import ENCODINGS
from agent.proxy.plugins.record import LoadedPlugin

# Requests share these, and the collections of a remembered `RequestEdit`. So a decision replaces a collection to change it.
_NO_NAMES: Final[frozenset[bytes]] = frozenset()
_NO_FIELDS: Final[list[Field]] = []
_NO_WANTS: Final[list[tuple[LoadedPlugin, int]]] = []
_NO_FILTERS: Final[list[tuple[LoadedPlugin, ResponseFilter]]] = []
_NO_CHECKS: Final[list[tuple[LoadedPlugin, Callable[[bytes], object]]]] = []
_NO_GENERAL: Final[dict[bytes, Field]] = {}
_NO_INPUTS: Final[dict[LoadedPlugin, HookInput]] = {}


class RequestEdit:
    """A checked `RequestChanges`."""

    def __init__(self) -> None:
        self.fields = _NO_FIELDS
        self.client_fields = _NO_FIELDS
        self.written = _NO_FIELDS
        """Both of the above."""
        self.removed = _NO_NAMES
        self.client_names = _NO_NAMES
        self.replaced = _NO_NAMES
        """Every name that is written or removed."""
        self.general = _NO_FIELDS
        self.service = ""
        self.cache_suffix = b""
        self.body_bytes_max = 0
        self.copy_body_bytes = -1
        self.preflight_only = False
        self.body: bytes | None = None
        self.response_filter: ResponseFilter | None = None
        self.body_check: Callable[[bytes], object] | None = None


class CheckedAnswer:
    """A checked `Answer`."""

    def __init__(self, status: int, fields: list[tuple[bytes, bytes]], body: bytes, reason: str) -> None:
        self.status = status
        self.fields = fields
        self.body = body
        self.reason = reason


def _union(first: frozenset[bytes], second: frozenset[bytes]) -> frozenset[bytes]:
    """Usually one is empty, and no new set is needed."""
    if second is _NO_NAMES:
        return first
    return second if first is _NO_NAMES else first | second


def changed_head(head: RequestHead, fields: list[Field], removed: frozenset[bytes]) -> RequestHead:
    """Return a modified copy of the head, which may be shared. The parsed authority, framing and upgrade are preserved."""
    return _with_replaced(head, fields, removed | {field.name for field in fields})


def _with_replaced(head: RequestHead, fields: list[Field], replaced: frozenset[bytes]) -> RequestHead:
    kept, flags = head.fields, head.flags
    if any(field.name in replaced for field in kept):
        kept = [field for field in kept if field.name not in replaced]
        flags = 0
        for field in kept:
            flags |= field.flags
    for field in fields:
        flags |= field.flags
    fresh = RequestHead(head.minor, kept + fields, flags, head.method, head.target)
    fresh.authority = head.authority
    fresh.host = head.host
    fresh.absolute = head.absolute
    fresh.chunked = head.chunked
    fresh.http2 = head.http2
    fresh.grpc = head.grpc
    fresh.upgrade = head.upgrade
    fresh.content_length = head.content_length
    fresh.keep_alive = head.keep_alive
    fresh.options = head.options
    return fresh


def _with_body_length(head: RequestHead, length: int) -> RequestHead:
    """Return the head for a body that replaces the client's."""
    changed = changed_head(head, [make_field(b"Content-Length", b"%d" % length)], _OF_THE_SENT_BODY)
    changed.chunked = False
    changed.content_length = length
    return changed


class Decision:
    """The combined result of all plugins for one request."""

    def __init__(self, head: RequestHead) -> None:
        self.head = head
        """The request head with the changes so far."""
        self.answer: tuple[int, list[tuple[bytes, bytes]], bytes] | None = None
        """The status, headers and body of a plugin's direct response."""
        self.reason = ""
        self.fields = _NO_FIELDS
        self.removed = _NO_NAMES
        self.service = ""
        self.cache_suffix = b""
        self.body_bytes_max = 0
        self.wants = _NO_WANTS
        """Plugins that requested the body, each with its size limit."""
        self.last_input: HookInput | None = None
        """The request after every `on_request`."""
        self.first_inputs = _NO_INPUTS
        """The request as each plugin saw it, with any credentials that have been removed since."""
        self.owned = _NO_NAMES
        """The headers that only a plugin may set."""
        self.guarded = _NO_NAMES
        """Further names that a trailer must not supply."""
        self.set_for_service = _NO_NAMES
        """The headers that plugins have set or removed for the service that the request last moved to."""
        self.general = _NO_GENERAL
        """The headers that plugins set whatever the service, as they reported at the last move."""
        self.unscoped = _NO_NAMES
        """The headers that a plugin without `on_reroute` has set or removed, for no particular service."""
        self.withheld = _NO_NAMES
        """Another service's keys, which `head` still has for limits and the cache."""
        self.is_edited = False
        self.preflight_only = False
        self.client_head = head
        self.stripped = _NO_NAMES
        """The client's headers from which a plugin has removed credentials."""
        self.has_lost_credentials = False
        """Whether a plugin has removed or replaced a credential. The headers that plugins set may then be all that names the caller."""
        self.body: bytes | None = None
        """The decoded body, once a plugin has read it."""
        self.is_body_replaced = False
        self.filters = _NO_FILTERS
        self.body_checks = _NO_CHECKS
        self.edits: list[tuple[LoadedPlugin, RequestEdit]] | None = None
        """All edits so far, if the request may yet be relayed to a shard's owner."""
        self.client_body: list[bytes] | None = None
        """The body that a plugin has replaced, if that owner would run the plugins again."""

    def copy(self) -> Decision:
        other = Decision(self.head)
        other.answer = self.answer
        other.reason = self.reason
        other.fields = self.fields
        other.removed = self.removed
        other.service = self.service
        other.cache_suffix = self.cache_suffix
        other.body_bytes_max = self.body_bytes_max
        other.wants = self.wants
        other.last_input = self.last_input
        other.first_inputs = self.first_inputs
        other.owned = self.owned
        other.guarded = self.guarded
        other.set_for_service = self.set_for_service
        other.general = self.general
        other.unscoped = self.unscoped
        other.withheld = self.withheld
        other.is_edited = self.is_edited
        other.preflight_only = self.preflight_only
        other.client_head = self.client_head
        other.stripped = self.stripped
        other.has_lost_credentials = self.has_lost_credentials
        other.body = self.body
        other.is_body_replaced = self.is_body_replaced
        other.filters = self.filters
        other.body_checks = self.body_checks
        other.edits = self.edits
        other.client_body = self.client_body
        return other

    def for_copy(self, head: RequestHead, *, inherits: bool) -> Decision:
        """Return the decision for a mirrored request, whose head already has the changes.

        A removed key stays removed. So does any other header, if the copy `inherits` the route's rules.
        """
        other = Decision(head)
        other.first_inputs = self.first_inputs
        other.owned = self.owned
        other.fields = [field for field in self.fields if field.value in head.all(field.name)]
        removed = [name for name in self.removed if inherits or is_secret(name)]
        other.removed = frozenset([name for name in removed if head.get(name) is None])
        other.unscoped = self.unscoped
        other.is_edited = self.is_edited
        other.client_head = self.client_head
        other.stripped = self.stripped
        return other

    def has_new_key(self, before: Decision) -> bool:
        """Return whether plugins have set a key since that earlier decision."""
        known = {(field.name, field.value) for field in before.fields}
        added = {field.name for field in self.fields if (field.name, field.value) not in known}
        return any(is_secret(name) for name in added - self.owned)

    def unstripped(self, head: RequestHead) -> RequestHead:
        """Return the head with the client's credentials, by which limits and hashes tell callers apart."""
        if not self.stripped:
            return head
        fields = [field for field in self.client_head.fields if field.name in self.stripped]
        return changed_head(head, fields, frozenset())

    def cache_suffix_for(self, key_headers: tuple[str, ...]) -> bytes:
        """Return the cache key's suffix, which stands in for the key headers that plugins have removed.

        Stripped credentials count as the client sent them. Any other removed header can reach the
        upstream only through those that plugins have set, so these count instead.
        """
        if not key_headers:
            return self.cache_suffix
        keyed = frozenset([name.lower().encode("latin-1") for name in key_headers])
        values = [self.client_head.get(name) or b"" for name in sorted(keyed & self.stripped)]
        if any(self.client_head.get(name) is not None for name in keyed & self.removed):
            values += [field.line for field in self.fields]
        if not values:
            return self.cache_suffix
        digest = sha256(b"\n".join(values)).hexdigest()
        return self.cache_suffix + b"\x00" + digest.encode()

    def with_only_keys(self, own: frozenset[bytes]) -> Decision:
        """Return a copy for a service that sets these keys, without those that plugins set for another."""
        kept = self.owned | self.set_for_service | (self.unscoped - own)
        foreign = frozenset([field.name for field in self.fields if is_secret(field.name)]) - kept
        still_removed = self.set_for_service | (self.unscoped - foreign)
        other = self.copy()
        other.fields = [field for field in self.fields if field.name not in foreign]
        other.fields += [field for name, field in self.general.items() if name in foreign]
        other.withheld = self.withheld | foreign
        other.removed = self.removed - (own - still_removed)
        return other

    def routed_head(self) -> RequestHead:
        """Return the head that selects a route: the client's, with the verified headers."""
        verified = [field for field in self.fields if field.name in self.owned]
        return changed_head(self.client_head, verified, frozenset()) if verified else self.client_head

    def take_ownership(self, owned: Spellings) -> None:
        """Remove the client's copies of these headers, in any spelling."""
        self.owned = _union(self.owned, owned.names)
        self.guarded = _union(self.guarded, owned.names)
        if owned.is_among(self.head.fields):
            forged = frozenset([field.name for field in self.head.fields if owned.includes(field.name)])
            self.guarded |= forged
            self.head = changed_head(self.head, [], forged)
            self.client_head = self.head

    def take_answer(self, answer: CheckedAnswer) -> None:
        self.reason = answer.reason
        self.answer = (answer.status, answer.fields, answer.body)

    def take_edit(self, entry: LoadedPlugin, edit: RequestEdit, services: Mapping[str, object]) -> bool:
        """Merge a plugin's changes and return whether headers changed. On ValueError, nothing is applied."""
        if edit.service and edit.service not in services:
            raise ValueError(f"chose the service {edit.service!r}, which is not configured")
        if edit.body is not None:
            self._replace_body(edit.body)
        if self.edits is not None:
            self.edits = [*self.edits, (entry, edit)]
        if edit.response_filter is not None:
            self.filters = [*self.filters, (entry, edit.response_filter)]
        if edit.body_check is not None:
            self.body_checks = [*self.body_checks, (entry, edit.body_check)]
        self.service = edit.service or self.service
        self.cache_suffix += edit.cache_suffix
        self.preflight_only = self.preflight_only or edit.preflight_only
        limit = edit.body_bytes_max
        if limit > 0 and (self.body_bytes_max == 0 or limit < self.body_bytes_max):
            self.body_bytes_max = limit
        if edit.copy_body_bytes >= 0:
            self.wants = [*self.wants, (entry, edit.copy_body_bytes)]
        if len(edit.general) > 0:
            self.general = self.general | {field.name: field for field in edit.general}
        if not edit.replaced:
            return edit.body is not None
        self._take_headers(entry, edit)
        return True

    def _take_headers(self, entry: LoadedPlugin, edit: RequestEdit) -> None:
        replaced = edit.replaced
        self.is_edited = True
        self.guarded = _union(self.guarded, edit.client_names)
        self.stripped = _union(self.stripped, edit.client_names)
        if self.head.flags & CREDENTIAL and not self.has_lost_credentials:
            self.has_lost_credentials = any(field.flags & CREDENTIAL != 0 and field.name in replaced for field in self.head.fields)
        self.head = _with_replaced(self.head, edit.written, replaced)
        if len(self.fields) == 0:
            self.fields = edit.fields
        else:
            self.fields = [field for field in self.fields if field.name not in replaced] + edit.fields
        if self.has_lost_credentials:
            self._mark_as_credentials({field.name for field in self.fields + edit.client_fields})
        self.removed = _union(self.removed, edit.removed)
        if not entry.sees_moves:
            self.unscoped |= replaced - edit.client_names
        elif self.unscoped:
            self.unscoped -= replaced - edit.client_names

    def _mark_as_credentials(self, marked: set[bytes]) -> None:
        """Make the cache treat these headers as credentials, whatever their names. Fields are shared, so this replaces them."""
        head = self.head
        for index, field in enumerate(head.fields):
            if field.name in marked and not field.flags & CREDENTIAL:
                head.fields[index] = Field(field.name, field.value, field.line, field.flags | CREDENTIAL)
                head.flags |= CREDENTIAL

    def _replace_body(self, body: bytes) -> None:
        if self.body is None:
            raise ValueError("body: only a body that request.body() has read can be replaced")
        if not self.head.has_body and not body:
            return
        if not self.client_head.has_body and (self.head.method in (b"GET", b"HEAD", b"CONNECT") or self.head.upgrade):
            raise ValueError("body: a GET, HEAD, CONNECT or upgrade cannot be given a body")
        self.body = body
        self.is_body_replaced = True
        self.head = _with_body_length(self.head, len(body))

    def head_to_relay(self, arrived: RequestHead) -> RequestHead:
        """Return the head as it has arrived, but for the new body and the filters. The owner makes the other changes itself."""
        sent = Decision(_with_body_length(arrived, self.head.content_length) if self.is_body_replaced else arrived)
        if self.filters:
            sent.ask_for_filterable_response()
        return sent.head

    def ask_for_filterable_response(self) -> None:
        """Remove the range, which could split what a filter looks for, and the encodings that the agent cannot decode."""
        offers = [offer.strip() for offer in (self.head.get(b"accept-encoding") or b"").lower().split(b",") if offer.strip()]
        readable = [offer for offer in offers if offer.partition(b";")[0].strip() in _READABLE]
        fields = [make_field(b"Accept-Encoding", b", ".join(readable) or b"identity")] if readable != offers else []
        if fields or self.head.flags & RANGE:
            self.head = changed_head(self.head, fields, frozenset({b"range", b"if-range"}))
        if fields:
            self.fields = [field for field in self.fields if field.name != b"accept-encoding"]


_READABLE: Final = frozenset([*ENCODINGS, b"identity"])
_OF_THE_SENT_BODY: Final = frozenset(
    {b"transfer-encoding", b"content-encoding", b"expect", b"trailer", b"content-md5", b"digest", b"content-digest", b"repr-digest"}
)
