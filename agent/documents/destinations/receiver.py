"""Sends events to one destination, and slows down while it is unavailable or asks for a pause."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from agent.core.backoff import Backoff
from agent.documents.destinations.config import ELASTICSEARCH, KAFKA, RABBITMQ, Destination
from agent.documents.destinations.interfaces import NOT_SENT, TIMEOUT_S, Attempt, Message, Sink, is_accepted

IN_FLIGHT_MAX: Final = 32
PAUSE_S: Final = (0.25, 5.0)
WARNING_INTERVAL_S: Final = 60.0
_UNAVAILABLE: Final = frozenset({NOT_SENT, 410, 429, 502, 503})
"""Other failures may concern only one event, so they delay no other."""


def _sink_of(destination: Destination, warn: Callable[[str], None]) -> Sink:
    if destination.kind == KAFKA:
        from agent.documents.destinations.kafka import KafkaSink

        return KafkaSink(destination)
    if destination.kind == RABBITMQ:
        from agent.documents.destinations.rabbitmq import RabbitMqSink

        return RabbitMqSink(destination)
    if destination.kind == ELASTICSEARCH:
        from agent.documents.destinations.elasticsearch import ElasticsearchSink

        return ElasticsearchSink(destination, warn)
    from agent.documents.destinations.webhook import WebhookSink

    return WebhookSink(destination, warn)


class Receiver:
    """`on_problem` logs a text. It is called at most once a minute."""

    def __init__(self, name: str, destination: Destination, on_problem: Callable[[str], None]) -> None:
        self.name = name
        self.is_index = destination.kind == ELASTICSEARCH
        """Whether messages need an `index_update`."""
        self.outcomes = Counter(delivered=0, failed=0)
        self.slots = asyncio.Semaphore(IN_FLIGHT_MAX)
        """Hold one while building and sending an event."""
        self._on_problem = on_problem
        self._sink = _sink_of(destination, self._warn)
        self._backoff = Backoff(*PAUSE_S)
        self._pause_s = 0.0
        self._resume_at = 0.0
        self._stopped_until = 0.0
        """At the receiver's request. Unlike a pause, a success of another request does not end it."""
        self._warned_at = -WARNING_INTERVAL_S

    async def wait_until_due(self) -> None:
        """While the receiver is unavailable, one caller passes after each pause."""
        while (left_s := self._due_at() - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(min(left_s, PAUSE_S[0]))
        self._resume_at = time.monotonic() + self._pause_s

    def _due_at(self) -> float:
        return max(self._stopped_until, self._resume_at if self._pause_s else 0.0)

    async def send(self, message: Message) -> Attempt:
        """Make one attempt."""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                attempt = await self._sink.send(message)
        except TimeoutError:
            attempt = Attempt(HTTPStatus.GATEWAY_TIMEOUT, "no response in time")
        self._pace(attempt)
        self.outcomes["delivered" if is_accepted(attempt.status) else "failed"] += 1
        if not is_accepted(attempt.status):
            self._warn(f"{attempt.problem}; the agent retries")
        return attempt

    def _pace(self, attempt: Attempt) -> None:
        if attempt.pause_s:
            self._stopped_until = max(self._stopped_until, time.monotonic() + attempt.pause_s)
        if attempt.status in _UNAVAILABLE:
            self._pause_s = self._backoff.next_s()
        else:
            self._pause_s = 0.0
            self._backoff.reset()

    def _warn(self, text: str) -> None:
        if time.monotonic() - self._warned_at > WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            self._on_problem(text)

    async def close(self) -> None:
        await self._sink.close()
