"""The response of `GET /backup/erasures`."""

from typing import NotRequired, TypedDict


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
