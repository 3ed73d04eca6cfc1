"""Entity tags of documents, and the preconditions of RFC 9110 that compare them."""

from hashlib import blake2b

from msgspec import Struct
from msgspec.msgpack import encode

from agent.core.http.etags import is_etag_listed
from agent.documents.crdt.document import Document


def etag(document: Document) -> str:
    """The same on every replica that has the same writes. Empty if the document does not exist."""
    return f'"{blake2b(encode(sorted(document.entries)), digest_size=12).hexdigest()}"' if document.exists else ""


class Conditions(Struct, frozen=True, array_like=True):
    if_match: bytes | None = None
    if_none_match: bytes | None = None

    def __bool__(self) -> bool:
        return self.if_match is not None or self.if_none_match is not None

    def unmet(self, current: str) -> str:
        """The name of the first header whose condition is false for this entity tag, or an empty string."""
        if self.if_match is not None and not _matches(self.if_match, current, weak=False):
            return "If-Match"
        if self.if_none_match is not None and _matches(self.if_none_match, current, weak=True):
            return "If-None-Match"
        return ""


def _matches(header: bytes, current: str, *, weak: bool) -> bool:
    return bool(current) and (header.strip() == b"*" or is_etag_listed(header, current.encode(), weak=weak))
