"""Schema of the `identity` field of `/status`."""

from typing import Final

from agent.core.schema import response_schemas
from agent.features.identity.status import IdentityStatus

STATUS: Final = response_schemas(identity=IdentityStatus | None)
