"""The outbox for the URLs that unsafe requests invalidate."""

from typing import NamedTuple

from agent.cache.http.outbox import Outbox


class UrlInvalidation(NamedTuple):
    """An invalidation of one URL or, if `host` is empty, a soft purge of the whole service."""

    service: str
    host: bytes = b""
    target: bytes = b""


def url_outbox() -> Outbox[UrlInvalidation]:
    return Outbox(merge=lambda queued, _: queued, widen=lambda invalidation: UrlInvalidation(invalidation.service))
