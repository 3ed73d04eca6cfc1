"""Applies purges requested by a local operator or by another agent."""

from urllib.parse import urlsplit

from agent.cache.http.rules import key_of
from agent.proxy.cache.purge_record import record_purge
from agent.proxy.datapath import DataPath

KINDS = ("url", "prefix", "host", "tag", "service", "all")


def subject(kind: str, text: str) -> tuple[bytes, bytes]:
    """Parse a purge argument into the (host, value) pair that agents exchange. Raises ValueError if a URL has no host."""
    if kind in ("url", "prefix"):
        parts = urlsplit(text)
        if not parts.netloc:
            raise ValueError("it has no host")
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        return parts.netloc.lower().encode(), target.encode()
    if kind == "host":
        return text.lower().encode(), b""
    return b"", b"" if kind == "all" else text.encode()


def purge(path: DataPath, kind: str, host: bytes, value: bytes, soft: bool, heard: bool = False) -> int:
    """Remove matching entries, or mark them stale if `soft`, and return their number.

    An unknown kind, sent by a newer agent, marks everything stale. `heard` means that the purge came from another agent.
    """
    store = path.store
    record_purge(path, kind, host, value, heard)
    if kind == "url":
        count = store.purge_url(host, value, soft)
        for keys, policy in path.table.shaped:
            # With a normalized query, several targets share one key.
            count += store.purge_key(key_of(keys, host.lower(), value, policy), soft, host)
        return count
    if kind == "prefix":
        return store.purge_prefix(host, value, soft)
    if kind == "host":
        return store.purge_host(host, soft)
    if kind == "tag":
        return store.purge_tag(value, soft)
    if kind == "service":
        return store.purge_service(value.decode("utf-8", "replace"), soft)
    return store.purge_all(soft or kind != "all")
