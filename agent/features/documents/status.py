"""Schema of the `documents` field of `/status`."""

from typing import Final

from agent.documents.stats import ReplicaStatus

STATUS: Final = {"documents": ReplicaStatus | None}
