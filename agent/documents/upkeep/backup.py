"""Backs up an embedded store while its agent serves it."""

import asyncio
from typing import Final

from agent.documents.engine.jobs import Phase
from agent.documents.service import DocumentService
from agent.documents.storage.sqlite import FrozenFile, SqliteDatabase
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import ApiError

ATTEMPTS: Final = 300
RETRY_S: Final = 0.2
JOIN_WAIT_S: Final = 15.0
"""A store that has just started usually catches up within this time. Otherwise the command refuses the copy."""


async def freeze(service: DocumentService) -> FrozenFile:
    """A checked copy, which the caller must close. Raises OSError."""
    database = service.database
    frozen = None
    assert isinstance(database, SqliteDatabase)
    await service.wait_for(lambda: service.has_joined, asyncio.get_running_loop().time() + JOIN_WAIT_S)
    try:
        for _ in range(ATTEMPTS):
            if frozen := await service.worker.submit(database.freeze, Phase.ALONE):
                await asyncio.to_thread(frozen.check)
                return frozen
            await asyncio.sleep(RETRY_S)
        raise OSError("it is being sent to another replica; try again later")
    except (ApiError, NotOwnerError, OSError) as error:
        if frozen is not None:
            frozen.close()
        raise OSError(f"cannot copy the document store: {error}") from None
