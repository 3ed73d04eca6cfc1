"""Schema of the `network` field of `/status`."""

from typing import Final

from agent.core.schema import response_schemas
from agent.network.status import GatewayStatus

STATUS: Final = response_schemas(network=GatewayStatus | None)
