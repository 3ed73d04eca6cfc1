"""Revalidation with the origin, and evaluation of clients' conditional requests (RFC 9111 section 4.3, RFC 9110 section 13)."""

from typing import Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.entry import Entry
from agent.cache.http.storability import decide_storage, make_entry
from agent.core.http import fields as f
from agent.core.http.dates import parse_http_date
from agent.core.http.etags import is_etag_listed
from agent.core.http.fields import Field, make_field
from agent.core.http.head import RequestHead, ResponseHead

_KEPT_ON_UPDATE: Final = frozenset(
    {b"content-encoding", b"content-md5", b"content-range", b"content-length", b"etag", b"transfer-encoding"}
)
"""Fields that describe the stored body, which a 304 must not update (RFC 9111 section 3.2)."""

_IN_304: Final = frozenset(
    {b"cache-control", b"content-location", b"date", b"etag", b"expires", b"vary", b"last-modified", b"cdn-cache-control"}
)
"""RFC 9110 section 15.4.5."""


def revalidation_fields(entry: Entry) -> list[Field]:
    """The conditions of a validation request (RFC 9111 section 4.3.1)."""
    fields = []
    if entry.etag:
        fields.append(make_field(b"If-None-Match", entry.etag))
    if entry.last_modified:
        fields.append(make_field(b"If-Modified-Since", entry.last_modified))
    return fields


def merge_304(
    entry: Entry, response: ResponseHead, request: RequestHead, policy: CachePolicy, requested_at: float, received_at: float
) -> Entry | None:
    """Return the entry updated from a 304 (RFC 9111 section 4.3.4), or None if it is no longer cacheable.

    A 304 with a different ETag, as from Apache with mod_deflate, is accepted because only one tag was sent. The stored tag is kept, as the
    public cache tests require. Discarding the 304, as section 4.3.4 says, would double the requests per revalidation.
    """
    return _updated(entry, response, request, policy, requested_at, received_at)


def update_from_head(
    entry: Entry, response: ResponseHead, request: RequestHead, policy: CachePolicy, requested_at: float, received_at: float
) -> Entry | None:
    """Return the entry updated from a HEAD response (RFC 9111 section 4.3.5), or None if they differ and the entry is outdated."""
    etag = response.get(b"etag")
    if (etag is not None or entry.etag) and etag != (entry.etag or None):
        return None
    modified = response.get(b"last-modified")
    if (modified is not None or entry.last_modified) and modified != (entry.last_modified or None):
        return None
    if response.content_length >= 0 and response.content_length != entry.length:
        return None
    return _updated(entry, response, request, policy, requested_at, received_at)


def _updating_fields(response: ResponseHead) -> list[Field]:
    named = response.connection_options() if response.flags & f.CONNECTION else frozenset()
    dropped = f.CONNECTION | f.HOP | f.TRANSFER_ENCODING | f.CONTENT_LENGTH | f.VIA | f.CACHE_STATUS
    return [
        field for field in response.fields if field.name not in _KEPT_ON_UPDATE and not field.flags & dropped and field.name not in named
    ]


def fields_for_requester(response: ResponseHead) -> list[Field]:
    """Return the fields that the client who caused this response must receive, also with a stored body or a 304."""
    return [field for field in _updating_fields(response) if not field.flags & (f.AGE | f.TRAILER)]


def _updated(
    entry: Entry, response: ResponseHead, request: RequestHead, policy: CachePolicy, requested_at: float, received_at: float
) -> Entry | None:
    fresh = _updating_fields(response)
    names = {field.name for field in fresh}
    names.add(b"date")  # the stored Date is outdated even if the new response has none
    kept = [field for field in entry.fields if field.name not in names]
    flags = 0
    fields = kept + fresh
    for field in fields:
        flags |= field.flags
    whole = ResponseHead(1, fields, flags, entry.status, entry.reason)
    whole.content_length = entry.length
    storage = decide_storage(request, whole, policy, received_at)
    if not storage.store:
        return None
    updated = make_entry(entry.key, entry.service, request, whole, policy, requested_at, received_at, storage)
    updated.host = entry.host
    updated.target = entry.target
    updated.body = entry.body
    updated.length = entry.length
    updated.hits = entry.hits
    updated.cost = entry.cost  # keep the full fetch's cost; revalidation is cheaper
    updated.request_started_at = entry.request_started_at  # the caller may set a later time
    if storage.vary == entry.vary:
        updated.variant = entry.variant
    return updated


def conditional(entry: Entry, head: RequestHead) -> int:
    """Evaluate the request's preconditions against the entry, and return 304, 412 or 0 to proceed (RFC 9110 section 13.2.2)."""
    value = head.get(b"if-match")
    if value is not None:
        if value.strip() != b"*" and not is_etag_listed(value, entry.etag, weak=False):
            return 412
    else:
        value = head.get(b"if-unmodified-since")
        if value is not None and _modified_since(entry, value) is True:
            return 412
    value = head.get(b"if-none-match")
    if value is not None:
        if value.strip() == b"*" or is_etag_listed(value, entry.etag, weak=True):
            return 304
        return 0
    value = head.get(b"if-modified-since")
    if value is not None and entry.status == 200 and _modified_since(entry, value) is False:
        return 304
    return 0


def _modified_since(entry: Entry, value: bytes) -> bool | None:
    """Return whether the entry was modified after the date, or None if they cannot be compared."""
    since = parse_http_date(value)
    if since is None:
        return None
    modified = parse_http_date(entry.last_modified)
    if modified is None:
        date = None
        for field in entry.fields:
            if field.flags & f.DATE:
                date = parse_http_date(field.value)
        # RFC 9111 section 4.3.2: without Last-Modified, Date (or the time of receipt) stands in.
        modified = date if date is not None else int(entry.stored_at)
    return modified > since


def not_modified_fields(entry: Entry) -> list[Field]:
    """Return the stored fields to include in a 304."""
    return [field for field in entry.fields if field.name in _IN_304]
