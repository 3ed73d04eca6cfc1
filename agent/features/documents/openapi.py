"""Schema of the `documents` field of `/status`."""

from typing import Final

from agent.core.schema import Schema, or_null
from agent.documents import openapi

STATUS: Final[dict[str, Schema]] = {"documents": or_null(openapi.status_schema())}
