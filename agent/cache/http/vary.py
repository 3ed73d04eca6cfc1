"""Secondary keys (RFC 9111 section 4.1)."""

from typing import Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.credentials import CREDENTIALS, credentials_of, digest_of
from agent.cache.http.entry import Entry
from agent.core.http.fields import CREDENTIAL
from agent.core.http.head import RequestHead, ResponseHead

_SORTED: Final = frozenset({b"accept-encoding", b"accept-language", b"accept", b"accept-charset"})
"""Weighted lists, which are compared ignoring order and case."""


def vary_names(head: ResponseHead, policy: CachePolicy) -> tuple[bytes, ...] | None:
    """The lower-case names that a response varies on, sorted, with the configured ones; None for ``*``."""
    names = {name.lower().encode("latin-1") for name in policy.key_headers}
    for value in head.all(b"vary"):
        for name in value.split(b","):
            name = name.strip().lower()
            if name == b"*":
                return None
            if name:
                names.add(name)
    return tuple(sorted(names))


def variant_of(vary: tuple[bytes, ...], head: RequestHead, policy: CachePolicy) -> bytes:
    """Return the normalized values of the request's `vary` fields.

    Whitespace around commas is removed and repeated lines are joined. Accept, Accept-Encoding, Accept-Language and Accept-Charset also
    ignore order and case. An absent field differs from an empty one. Credentials appear only as digests.
    """
    parts = []
    for name in vary:
        if name == CREDENTIALS:
            parts.append(credentials_of(head, policy))
            continue
        value = head.get(name)
        if value is None:
            parts.append(b"-")
            continue
        members = [member.strip() for member in value.split(b",")]
        if name in _SORTED:
            members = sorted(member.replace(b" ", b"").lower() for member in members)
        value = b",".join(members)
        parts.append(digest_of(value) if _holds_credential(head, name) else b"=" + value)
    return b"\n".join(parts)


def _holds_credential(head: RequestHead, name: bytes) -> bool:
    if head.flags & CREDENTIAL:
        for field in head.fields:
            if field.flags & CREDENTIAL and field.name == name:
                return True
    return False


def variant_in_language(vary: tuple[bytes, ...], variants: dict[bytes, Entry], variant: bytes, head: RequestHead) -> Entry | None:
    """Return the entry in the request's most preferred language whose other Vary fields match.

    This is looser than RFC 9111 section 4.1, so it must be enabled in the configuration.
    """
    if b"accept-language" not in vary:
        return None
    wanted = preferred_language(head.get(b"accept-language") or b"")
    if not wanted:
        return None
    at = vary.index(b"accept-language")
    parts = variant.split(b"\n")
    for entry in variants.values():
        theirs = entry.variant.split(b"\n")
        theirs[at] = parts[at]
        if theirs != parts:
            continue
        for field in entry.fields:
            if field.name == b"content-language" and field.value.lower() == wanted:
                return entry
    return None


def preferred_language(value: bytes) -> bytes:
    """Return the lower-case Accept-Language tag with the highest weight (RFC 9110 section 12.5.4); empty for a tie or a wildcard."""
    best, best_weight, shared = b"", 0.0, False
    for member in value.split(b","):
        tag, _, parameter = member.partition(b";")
        weight = 1.0
        name, _, number = parameter.strip().partition(b"=")
        if name.strip().lower() == b"q":
            try:
                weight = float(number)
            except ValueError:
                continue
        if weight > best_weight:
            best, best_weight, shared = tag.strip().lower(), weight, False
        elif weight == best_weight:
            shared = True
    return b"" if shared or best == b"*" else best
