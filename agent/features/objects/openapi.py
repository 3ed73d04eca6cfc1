"""Schemas of the object cache's `/status` fields."""

from typing import Final

from agent.core.schema import response_schemas
from agent.features.objects.status import CoherenceStatus, ObjectsStatus

STATUS: Final = response_schemas(objects=ObjectsStatus | None, coherence=CoherenceStatus | None)
