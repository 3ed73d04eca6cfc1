"""The base class and response helpers for admin handlers."""

import msgspec
from aiohttp import web

from agent.admin.responses import Error
from agent.framework.context import AgentContext


class RequestError(Exception):
    """Raised by a handler to respond with `{"error": message}`."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class AdminApi:
    """Admin handlers, each declared with a `Route`.

    A feature's are created with the admin server if the feature is enabled, and otherwise on the first request.
    """

    allows_head = False
    """Whether its GET routes also answer HEAD."""

    def __init__(self, agent: AgentContext) -> None:
        self.agent = agent

    def close(self) -> None:
        """End open streams so that the server can stop."""


def json_response(value: object) -> web.Response:
    """Encodes with msgspec, so that a large response does not block the event loop for long."""
    return web.Response(body=msgspec.json.encode(value), content_type="application/json")


def error_response(message: str, status: int = 400) -> web.Response:
    return web.json_response(Error(error=message), status=status)
