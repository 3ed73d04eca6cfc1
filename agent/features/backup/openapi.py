"""The OpenAPI description of the backup routes."""

from typing import Any, Final, NotRequired, TypedDict

from agent.core.schema import operation, response_schemas


def download_operation(error: str) -> dict[str, Any]:
    return operation(
        "Download a backup of state and documents",
        {200: "application/octet-stream", 403: error, 404: error, 409: error, 503: error},
        query={"stale": "`true` saves the local replica without asking a quorum"},
    )


class ErasedSubject(TypedDict):
    subject: str
    time: float
    """The Unix time of the latest erasure."""
    user_only: NotRequired[bool]
    repeat_at: NotRequired[float]


class ErasureList(TypedDict):
    erasures: list[ErasedSubject]
    repeats: list[ErasedSubject]
    """Scheduled by `repeat_after`. Each is due at the Unix time `repeat_at`, and has the `time` 0."""
    revocations: dict[str, float]
    """By user, the Unix time up to which API keys are revoked."""
    replicas: list[str]
    """The IDs by which a restore recognizes this installation."""
    replayed: list[str]
    """The subjects that a restore has erased here."""
    damaged: list[str]
    """The records that could not be read."""
    joining: bool
    """The replica has not caught up, so the list may be incomplete."""


_ERASURES: Final = operation(
    "List the erased subjects and revoked keys, to keep beside the backups", {200: "ErasureList", 403: "Error", 404: "Error", 503: "Error"}
)
COMPONENTS: Final = response_schemas(ErasureList)
PATHS: Final = {"/backup": {"get": download_operation("Error")}, "/backup/erasures": {"get": _ERASURES}}
