"""What a hook may read. The views that plugins get are built from it only when a hook is really called."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from agent.core.http.fields import Field
from agent.core.http.head import RequestHead
from agent.hooks import RequestView, ResponseView
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.routing.table import RouteTarget

_NO_FIELDS: Final[list[Field]] = []


class HookInput:
    """A request at one point of its way through the plugins, and in `on_response` its response. See `RequestView` for the fields."""

    def __init__(self, head: RequestHead, client: bytes, service: str, route: str, listener: str, state: dict[str, Any]) -> None:
        self.head = head
        self.client = client
        self.service = service
        self.route = route
        self.listener = listener
        self.state = state
        self.outbound = False
        self.internal = False
        self.plugin_fields = _NO_FIELDS
        self.read_body: Callable[[int], Awaitable[bytes]] | None = None
        self.route_target: RouteTarget | None = None
        self.status = 0
        self.cached = False
        self.response_fields = _NO_FIELDS
        self.response_edits: HeaderEdits | None = None
        """Those of earlier plugins."""
        self._view: RequestView | None = None

    def edited(self, head: RequestHead, plugin_fields: list[Field]) -> HookInput:
        """Return the request as the next plugin sees it."""
        other = HookInput(head, self.client, self.service, self.route, self.listener, self.state)
        other.outbound = self.outbound
        other.internal = self.internal
        other.plugin_fields = plugin_fields
        other.read_body = self.read_body
        other.route_target = self.route_target
        return other

    def view(self) -> RequestView:
        view = self._view
        if view is None:
            view = RequestView(
                self.head,
                self.client.decode("latin-1"),
                self.service,
                self.route,
                self.listener,
                self.outbound,
                internal=self.internal,
                _plugin_fields=self.plugin_fields,
                state=self.state,
                _read_body=self.read_body,
                _route=self.route_target,
            )
            self._view = view
        return view

    def edited_response_fields(self) -> list[Field]:
        edits = self.response_edits
        return self.response_fields if edits is None else edits.apply(self.response_fields)

    def response_view(self) -> ResponseView:
        return ResponseView(self.edited_response_fields(), self.status, self.cached)
