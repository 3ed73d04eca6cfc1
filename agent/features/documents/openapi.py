"""Schema of the `documents` field of `/status`."""

from typing import Final

from agent.core.schema import response_schemas
from agent.documents.stats import ReplicaStatus

STATUS: Final = response_schemas(documents=ReplicaStatus | None)
