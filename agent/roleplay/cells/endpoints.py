"""Declares the routes about cells. Any owner serves them."""

from dataclasses import replace
from typing import Final

from agent.core.access import RequiredGrant
from agent.documents.interface.routes import AFTER, DocumentEndpoint
from agent.documents.interface.routes import API as DOCUMENT_API
from agent.roleplay.cells import responses
from agent.runtime.api.bodies import Body
from agent.runtime.api.declaration import Parameter, needs
from agent.runtime.api.user_request import UserRequest, forbidden


class UserPlacement(Body):
    """Name at most one. Without either, the user gets the nearest cell with room."""

    cell: str = ""
    region: str = ""


class UserMoveRequest(Body):
    cell: str
    """The target. The user's present cell cancels a move."""
    source: str = ""
    """The `source` of the previous response. With it, the move is complete only once that cell has removed its copy."""
    accept_loss: bool = False
    """If a restore has lost the user's data, give it up, and serve the user without it."""


def _own_cell(request: UserRequest) -> None:
    if request.name != request.grant.user:
        raise forbidden("a token can find only its own user's cell")


_ENDPOINTS: Final = (
    DocumentEndpoint(
        "GET",
        "cells",
        "cells.status",
        summary="Each cell's users and headroom",
        response=responses.CellsStatus,
        access=needs(RequiredGrant("documents", role="viewer")),
        needs_data=False,
    ),
    DocumentEndpoint(
        "GET", "cells/{name}/users", "cells.users", summary="List a cell's users", query=(AFTER,), response=responses.CellUsers
    ),
    DocumentEndpoint(
        "POST",
        "cells/{name}/accept-empty",
        "cells.accept_empty",
        summary="Give up the data of a cell that has come back with an empty database, and serve its users without it",
        response=responses.AcceptedEmpty,
    ),
    DocumentEndpoint(
        "GET",
        "users/{name}/cell",
        "cells.find",
        summary="Find a user's cell",
        response=responses.UserCell,
        access=needs(RequiredGrant("documents")),
        browser=_own_cell,
    ),
    DocumentEndpoint(
        "PUT",
        "users/{name}/cell",
        "cells.place",
        summary="Choose a new user's cell or region",
        body=UserPlacement,
        response=responses.UserCell,
        access=needs(RequiredGrant("documents", "write", b"personas/")),
    ),
    DocumentEndpoint(
        "GET",
        "users/{name}/names",
        "cells.names",
        summary="List the other names in one cell that hold only this user's data, and tell whether this is such a name",
        query=(Parameter("cell", "The cell to search (default: the user's)"),),
        response=responses.UserNames,
    ),
    DocumentEndpoint(
        "POST",
        "users/{name}/move",
        "cells.move",
        summary="Move a user to another cell; repeat the request until it is complete",
        query=(Parameter("wait", "How long to wait for the move, at most 60s"),),
        body=UserMoveRequest,
        response=responses.UserMove,
    ),
)

API: Final = replace(DOCUMENT_API, endpoints=_ENDPOINTS)
