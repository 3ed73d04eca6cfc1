"""Finds the routes, query parameters and body fields that are declared open to user tokens."""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from agent.core.schema import Named, browser_fields
from agent.documents.api import endpoints as documents
from agent.roleplay.cells import endpoints as cells
from agent.roleplay.chat import endpoints as chat
from agent.roleplay.chat.completions import endpoints as completions
from agent.roleplay.chat.memory_page import endpoints as memory_page
from agent.roleplay.rooms import api as rooms
from agent.roleplay.rooms import management
from agent.roleplay.scenes import api as scenes
from agent.runtime.api.declaration import Api, BrowserRule, Endpoint, Media

APIS: Final[tuple[Api[Any], ...]] = (
    documents.API,
    chat.API,
    completions.API,
    memory_page.API,
    rooms.API,
    management.API,
    scenes.API,
    cells.API,
)
"""The services that user tokens can reach. It includes those that this agent does not run, whose routes respond with 404."""


class OpenRoute(NamedTuple):
    endpoint: Endpoint[Any]
    confine: BrowserRule
    parameters: frozenset[str]
    fields: frozenset[str] | None
    """None: the body is the user's own data, or unused."""


def open_routes(apis: Iterable[Api[Any]] = APIS) -> list[OpenRoute]:
    return [
        OpenRoute(endpoint, endpoint.browser, _open_parameters(endpoint), _open_fields(endpoint))
        for api in apis
        for endpoint in api.endpoints
        if endpoint.browser is not None
    ]


def _open_parameters(endpoint: Endpoint[Any]) -> frozenset[str]:
    declared = list(endpoint.query)
    if endpoint.short_form is not None:
        declared += endpoint.short_form.query
    names = [parameter.name for parameter in declared if parameter.is_for_browsers]
    return frozenset([*names, "timeout"])


def _open_fields(endpoint: Endpoint[Any]) -> frozenset[str] | None:
    body: Any = endpoint.body.source if isinstance(endpoint.body, Named) else endpoint.body
    has_free_form = body is None or isinstance(body, dict | Media)
    return None if has_free_form else browser_fields(body)
