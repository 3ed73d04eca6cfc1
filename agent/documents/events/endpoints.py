"""Declares the routes that fill a destination from the store."""

from dataclasses import replace
from typing import Final, TypedDict

from agent.core.units import Count
from agent.documents.api.endpoints import API as DOCUMENT_API
from agent.documents.api.endpoints import DocumentEndpoint
from agent.runtime.api.declaration import Parameter


class ResendProgress(TypedDict):
    remaining: Count
    """The documents that have yet to be examined."""


_EMPTIED: Final = Parameter("emptied", "true: the destination is new or has been emptied, so it keeps nothing that a restore has undone")
_ENDPOINTS: Final = (
    DocumentEndpoint(
        "POST",
        "webhooks/{name}/resend",
        "webhooks.resend",
        summary="Send all stored data again",
        query=(_EMPTIED,),
        response=ResendProgress,
    ),
    DocumentEndpoint("GET", "webhooks/{name}/resend", "webhooks.progress", summary="Check a resend", response=ResendProgress),
)

API: Final = replace(DOCUMENT_API, endpoints=_ENDPOINTS)
