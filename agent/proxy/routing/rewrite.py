"""Request rewrites and redirects."""

import re
from typing import Any

from agent.core.http.head import RequestHead
from agent.proxy.routing.config import Redirect, Rewrite
from agent.proxy.routing.match import host_of, plain_path
from agent.proxy.routing.path_patterns import has_dot_segment


class Rewriter:
    """A compiled `Rewrite`. The other arguments are the route's `prefix` and `path`."""

    def __init__(self, config: Rewrite, matched_prefix: str, matched_path: str = "") -> None:
        self._from = plain_path(matched_prefix.encode("latin-1"))
        self._prefix = config.prefix.encode("latin-1")
        self._regex: Any = re.compile(config.regex.encode("latin-1")) if config.regex else None
        self._substitution = config.substitution.encode("latin-1")
        self._host = config.host.lower().encode("latin-1")
        self._named = self._prefix
        """The start of the new path that the configuration spells out."""
        self._is_exact = False
        if matched_path:
            self._named = self.apply(matched_path.encode("latin-1"), b"")[0].partition(b"?")[0]
            self._is_exact = True
        elif config.regex:
            literal, group, _ = self._substitution.partition(b"\\")
            self._named = literal.partition(b"?")[0]
            self._is_exact = not group and config.regex.endswith("$")

    def named_path(self, target: bytes) -> str:
        """Return the ``/exact`` or ``/prefix*`` that the route spells out for a rewritten target.

        Returns an empty string if the client has chosen the whole path, or may have left that prefix.
        """
        path = target.partition(b"?")[0]
        if self._is_exact:
            return path.decode("latin-1") if path == self._named else ""
        stem = self._named.rstrip(b"/")
        if not stem or not path.startswith(stem) or has_dot_segment(path):
            return ""
        return self._named.decode("latin-1") + "*"

    def apply(self, target: bytes, authority: bytes) -> tuple[bytes, bytes]:
        """The new target and authority. The query is kept."""
        path, mark, query = target.partition(b"?")
        if self._prefix and not path.startswith(self._from):
            path = plain_path(path)  # the route matched the normalized path
        if self._prefix and path.startswith(self._from):
            rest = path[len(self._from) :]
            path = self._prefix.rstrip(b"/") + rest if rest.startswith(b"/") else self._prefix + rest
        if self._regex is not None:
            path = self._regex.sub(self._substitution, path, count=1)
        if not path.startswith(b"/"):
            path = b"/" + path
        return path + mark + query, self._host or authority


def redirect_location(config: Redirect, head: RequestHead, prefix: Rewriter | None = None) -> bytes:
    """Build a redirect's Location. Unset components come from the request."""
    path, mark, query = (head.target if prefix is None else prefix.apply(head.target, b"")[0]).partition(b"?")
    if config.path:
        path = config.path.encode("latin-1")
    host = config.host.encode("latin-1") or head.authority
    scheme = config.scheme.encode("latin-1") or b"http"
    if config.port:
        host = host_of(host.decode("latin-1")).encode("latin-1")
        if config.port != (443 if scheme == b"https" else 80):
            host += b":%d" % config.port
    return scheme + b"://" + host + path + mark + query
