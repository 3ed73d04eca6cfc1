"""Whether this agent's store works, as the event loop sees it. The answer decides on leases, forwarding and `status`."""

import math
import time
from collections.abc import Sequence
from typing import Final

from agent.documents.storage.database import Database
from agent.runtime.log import Logger

ERROR_SHOWN_S: Final = 5.0
BLOCKED_S: Final = 1.5
"""An owner does not renew its lease while a statement has been waiting for this long."""
STALL_REPORTED_S: Final = 5.0
ATTEMPT_S: Final = 0.1
SLOW_CALL_S: Final = 1.0


class StorageHealth:
    """Tracks whether batches and lease renewals succeed, and for how long they have failed or hung."""

    def __init__(self, databases: Sequence[Database], log: Logger) -> None:
        self.batch_started_at: float | None = None
        """By `time.monotonic`. The storage thread sets it, and clears it between batches."""
        self._databases = databases
        self._log = log
        self._failing_since: dict[str, float] = {}
        """For the batches and for the lease, if the latest attempt failed."""
        self._error = ""
        self._error_at = -ERROR_SHOWN_S
        self._recovered_at = -math.inf

    def on_batch(self, error: str, *, is_full: bool = False) -> None:
        """A full volume still serves reads and deletions, and another owner could do no better."""
        self._record("batch", error, is_failing=bool(error) and not is_full)

    def on_renewal(self, error: str) -> None:
        self._record("lease", error, is_failing=bool(error))

    def _record(self, activity: str, error: str, *, is_failing: bool) -> None:
        now = time.monotonic()
        if is_failing:
            self._failing_since.setdefault(activity, now)
        elif self._failing_since.pop(activity, None) is not None:
            self._recovered_at = now
        if error:
            if now - self._error_at >= ERROR_SHOWN_S:
                self._log.error("documents_storage_failed", text=error)
            self._error = error
            self._error_at = now

    @property
    def is_blocked(self) -> bool:
        return any(database.waiting_s > BLOCKED_S for database in self._databases)

    @property
    def runs_batches(self) -> bool:
        return "batch" not in self._failing_since and not self.is_blocked

    @property
    def works(self) -> bool:
        return not self._failing_since and not self.is_blocked

    def has_failed_within(self, period_s: float) -> bool:
        """Whether storage fails now, or has recovered less than this long ago."""
        return not self.works or time.monotonic() < self._recovered_at + period_s

    @property
    def refusal(self) -> str:
        """Why new work should fail at once, instead of queueing behind a call that will probably not return. Usually empty."""
        now = time.monotonic()
        waiting_s = max(database.waiting_s for database in self._databases)
        if waiting_s > ATTEMPT_S and now - self._failing_since.get("batch", now) > BLOCKED_S:
            return self._error
        if waiting_s > STALL_REPORTED_S and not self._databases[0].shared:
            return f"the disk has not responded for {waiting_s:.0f} s"
        return ""

    @property
    def wait(self) -> str:
        """Describes the longest call that has not returned yet. Empty unless it has waited for `SLOW_CALL_S`."""
        slowest = max(self._databases, key=lambda database: database.waiting_s)
        if slowest.waiting_s < SLOW_CALL_S:
            return ""
        name = "PostgreSQL" if slowest.engine == "postgres" else "the disk"
        return f"{name} has not responded for {slowest.waiting_s:.1f} s"

    @property
    def failing_s(self) -> float:
        """For how long every attempt has failed."""
        now = time.monotonic()
        return now - min(self._failing_since.values(), default=now)

    @property
    def error(self) -> str:
        """The current or a recent failure, or an empty string."""
        now = time.monotonic()
        if self._failing_since or now - self._error_at < ERROR_SHOWN_S:
            return self._error
        if refusal := self.refusal:
            return refusal
        started_at = self.batch_started_at
        if started_at is not None and now - started_at > STALL_REPORTED_S:
            return f"storage has not responded for {now - started_at:.0f} s"
        return ""
