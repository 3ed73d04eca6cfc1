"""The recent failures of single jobs, changes and deliveries. They stop no other work, so `status` must name them."""

import threading
import time
import traceback
from typing import Final, NamedTuple

SHOWN_S: Final = 600.0
SHOWN_MAX: Final = 20


class Failure(NamedTuple):
    cause: str
    at: float


class Failures:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recent: dict[str, Failure] = {}
        self._unlogged: list[str] = []

    def record(self, work: str, cause: BaseException | str) -> None:
        """The status shows only an exception's type, since its message may quote user data."""
        is_text = isinstance(cause, str)
        with self._lock:
            is_new = self._recent.pop(work, None) is None
            self._recent[work] = Failure(str(cause) if is_text else type(cause).__name__, time.monotonic())
            if len(self._recent) > SHOWN_MAX:
                del self._recent[next(iter(self._recent))]
            if is_new and isinstance(cause, BaseException) and len(self._unlogged) < SHOWN_MAX:
                self._unlogged.append(f"{work}: {''.join(traceback.format_exception(cause))}")

    def clear(self, work: str) -> None:
        with self._lock:
            self._recent.pop(work, None)

    def describe(self) -> list[str]:
        with self._lock:
            since = time.monotonic() - SHOWN_S
            self._recent = {work: failure for work, failure in self._recent.items() if failure.at > since}
            return [f"{work}: {failure.cause}" for work, failure in self._recent.items()]

    def take_unlogged(self) -> list[str]:
        with self._lock:
            unlogged = self._unlogged
            self._unlogged = []
        return unlogged
