"""Finds out why a request has timed out, by asking the partition's owner what it is waiting for."""

import asyncio
from typing import Final

from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.service import DocumentService
from agent.runtime.api.errors import ApiError

DIAGNOSIS_S: Final = 0.2
_CAUSE: Final = Operation("timeout_cause", bool, str)


def serve_causes(forwarder: Forwarder, service: DocumentService) -> None:
    async def cause(query: bool, peer: str) -> str:
        return service.storage_error or service.health.wait

    forwarder.handle(_CAUSE, cause)


async def timeout_error(forwarder: Forwarder, partition: int, applied: str = "") -> ApiError:
    cause = await _find_cause(forwarder, partition)
    detail = "document storage did not respond in time"
    return ApiError(504, "timeout", f"{detail}: {cause}" if cause else detail, applied)


async def _find_cause(forwarder: Forwarder, partition: int) -> str:
    now = asyncio.get_running_loop().time()
    try:
        async with asyncio.timeout(DIAGNOSIS_S):
            return await forwarder.call(partition, _CAUSE, query=True, deadline=now)
    except TimeoutError:
        return f"the owner of partition {partition} does not respond"
    except ApiError as error:
        return error.detail if error.code == "storage_unavailable" else ""
