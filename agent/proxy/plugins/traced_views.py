"""Views that note what a hook reads, for `agent.proxy.plugins.memo`."""

from functools import partial
from typing import Any, Final

from agent.hooks import RequestView, ResponseView
from agent.proxy.plugins.memo import Reads

_VALUES: Final = frozenset(
    {
        *("client", "service", "route", "listener", "outbound", "internal", "relayed"),
        *("method", "authority", "target", "path", "normalized_path", "is_tunnel", "has_body", "content_length"),
        *("status", "cached"),
    }
)
_METHODS: Final = frozenset(
    {"header", "header_values", "cookie", "query", "path_matches", "path_is_covered", "may_move_to", "client_headers_like"}
)
_UNIQUE_HEADERS: Final = frozenset({"x-request-id", "traceparent"})
"""No second request would use the result."""


class TracedView:
    """Stands in for a view. Any member that is not listed above, such as `state`, keeps the result from being remembered."""

    __slots__ = ("_reads", "_view")

    def __init__(self, view: RequestView | ResponseView, reads: Reads) -> None:
        self._view = view
        self._reads = reads

    def __getattr__(self, member: str) -> Any:
        value = getattr(self._view, member)
        if member in _METHODS:
            return partial(self._call, member)
        if member in _VALUES:
            self._reads.add(member, None, isinstance(self._view, ResponseView))
        else:
            self._reads.is_complete = False
        return value

    def _call(self, member: str, *arguments: Any, **keywords: Any) -> Any:
        value = getattr(self._view, member)(*arguments, **keywords)
        is_constant = not keywords and all(isinstance(argument, str | tuple | frozenset) for argument in arguments)
        if is_constant and not (member in ("header", "header_values") and arguments[0].lower() in _UNIQUE_HEADERS):
            self._reads.add(member, arguments, isinstance(self._view, ResponseView))
        else:
            self._reads.is_complete = False
        return value

    def expire_result(self, at: float) -> None:
        self._reads.expires_at = min(self._reads.expires_at, at)
