"""Clients that keep making requests, and note when they failed."""

import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from typing import NamedTuple

from tests.harness.faults.cell import Request, RequestError

TIMEOUT_S = 2.0
"""A slower request counts as failed."""
PAUSE_S = 0.7


class Outage(NamedTuple):
    """From the start of a failed request to the end of the next one that succeeded."""

    start: float
    end: float


class Client:
    def __init__(self, request: Request) -> None:
        self.request = request
        self.turn = threading.Lock()
        """Held during a request."""
        self.outages: list[Outage] = []
        self.successes = 0
        """Since the last failure."""
        self.last_error = ""
        self.slowest_s = 0.0
        """Of the requests that succeeded."""

    def run(self, done: threading.Event) -> None:
        while not done.wait(PAUSE_S):
            with self.turn:
                self.attempt(TIMEOUT_S)

    def attempt(self, timeout_s: float) -> str:
        """Returns the error, or an empty string."""
        start = time.monotonic()
        try:
            self.request(timeout_s)
        except RequestError as error:
            if not self.is_failing:
                self.outages.append(Outage(start, inf))
            self.successes = 0
            self.last_error = str(error)
            return self.last_error
        if self.is_failing:
            self.outages[-1] = Outage(self.outages[-1].start, time.monotonic())
        self.successes += 1
        self.slowest_s = max(self.slowest_s, time.monotonic() - start)
        return ""

    @property
    def is_failing(self) -> bool:
        return bool(self.outages) and self.outages[-1].end == inf

    def failed_s(self, since: float) -> float:
        now = time.monotonic()
        return sum(min(outage.end, now) - max(outage.start, since) for outage in self.outages if outage.end > since)


@contextmanager
def held(clients: list[Client]) -> Iterator[None]:
    with ExitStack() as stack:
        for client in clients:
            stack.enter_context(client.turn)
        yield
