"""Tells the agent what a user's reply cannot store: its usage once it is deleted, and the model's error."""

import logging
import time
from collections.abc import Mapping
from typing import Any, Final

from pilotfish.documents import Documents
from pilotfish.errors import SidecarError
from pilotfish.usage import add_usage

ERROR_LENGTH_MAX: Final = 4096
CAUSES_MAX: Final = 8
_log: Final = logging.getLogger("pilotfish")


def _client_error(error: BaseException | None, depth: int = CAUSES_MAX) -> Any:
    """The innermost error with a status of 4xx, or None. The providers' SDKs give theirs a `status_code` and a `body`."""
    if error is None or not depth:
        return None
    for cause in error.exceptions if isinstance(error, BaseExceptionGroup) else [error.__cause__]:
        if (found := _client_error(cause, depth - 1)) is not None:
            return found
    return error if getattr(error, "status_code", None) in range(400, 500) else None


class ReplyReports:
    """A failure is only logged, since the reply has ended. `refusal_path` is the persona's route for a model's error."""

    def __init__(self, documents: Documents, refusal_path: str, conversation: str, user: str) -> None:
        self._documents = documents
        self._refusal_path = refusal_path
        self._conversation = conversation
        self._user = user
        self._started_at = time.time()

    async def report_usage(self, metadata: Mapping[str, Any]) -> None:
        if not isinstance(usage := metadata.get("usage"), Mapping):
            return
        try:
            await add_usage(self._documents._transport, self._user, usage, str(metadata.get("model") or ""), self._started_at)
        except SidecarError as error:
            _log.warning("the usage of a deleted reply may not be recorded: %s", error)

    async def report_error(self, reply: str, error: BaseException | None) -> None:
        """The agent decides whether it is a refusal of the prompt's content."""
        cause = _client_error(error)
        if cause is None:
            return
        text = f"{cause} {getattr(cause, 'body', '')}"[:ERROR_LENGTH_MAX]
        body = {"user": self._user, "conversation": self._conversation, "reply": reply, "status": cause.status_code, "error": text}
        try:
            await self._documents.request("POST", self._refusal_path, {}, body)
        except SidecarError as failure:
            _log.warning("a message that the model may have refused stays in later prompts: %s", failure)
