"""Produces events to a Kafka topic with librdkafka. The message's key selects the partition, which keeps its events in order."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, Producer

from agent.documents.destinations.config import Destination
from agent.documents.destinations.interfaces import ACCEPTED, NOT_SENT, TIMEOUT_S, Attempt, Message
from agent.runtime.shielding import shielded
from agent.runtime.tls.cert_reload import file_signature

POLL_S: Final = 0.2
_DEFAULTS: Final = {
    "client.id": "pilotfish",
    "enable.idempotence": True,
    "partitioner": "murmur2_random",  # as in the Java client
    # librdkafka reports a missing topic only after this long, so it must be shorter than a message's life.
    "topic.metadata.propagation.max.ms": 3000,
}
_FIXED: Final = {
    "acks": "all",
    # A message must not outlive its attempt: it could follow a later one, or hold data that has been erased meanwhile.
    "message.timeout.ms": int(TIMEOUT_S * 1000 * 2 / 3),
    "delivery.report.only.error": False,
    "log_level": 0,  # librdkafka would write to the agent's log in its own format
}
_UNBATCHED: Final = {"batch.num.messages": 1, "message.timeout.ms": int(TIMEOUT_S * 1000 * 0.3)}
"""For a second try within the same attempt."""
_TLS_FILES: Final = ("ssl.ca.location", "ssl.certificate.location", "ssl.key.location", "ssl.keystore.location")
"""librdkafka reads these files only when a producer starts."""


class _Producer:
    """A producer, and the thread that runs its callbacks. Raises KafkaException for an invalid property."""

    def __init__(self, properties: dict[str, Any]) -> None:
        self.is_stopped = False
        self.is_replaced = False
        """If set, it stops once it has reported on all its messages."""
        self.last_error = ""
        """Explains a timeout. It is about a connection, not about one message."""
        self._client = Producer({**properties, "error_cb": self._on_error})
        self.thread = threading.Thread(target=self._poll, name="kafka", daemon=True)
        self.thread.start()

    def _on_error(self, error: KafkaError) -> None:
        if error.code() != KafkaError._ALL_BROKERS_DOWN:  # it follows the errors that say why
            self.last_error = error.str()
        if error.fatal():
            self.is_stopped = True

    def _poll(self) -> None:
        try:
            while not self.is_stopped:
                self._client.poll(POLL_S)
                if self.is_replaced and len(self._client) == 0:
                    self.is_stopped = True
        except KafkaException as error:  # a fatal one
            self.last_error, self.is_stopped = str(error), True
        self._client.purge()

    def produce(self, topic: str, message: Message, on_report: Callable[[KafkaError | None, object], None]) -> None:
        headers: list[tuple[str, str | bytes | None]] = [("id", message.id), ("type", message.type)]
        self._client.produce(topic, message.body, message.key.encode(), headers=headers, on_delivery=on_report)


class KafkaSink:
    def __init__(self, destination: Destination) -> None:
        brokers, _, self._topic = destination.url.removeprefix("kafka://").partition("/")
        authorities = {"security.protocol": "ssl", "ssl.ca.location": destination.ca_file} if destination.ca_file else {}
        self._properties = {**_DEFAULTS, **authorities, **destination.kafka_options, **_FIXED, "bootstrap.servers": brokers}
        self._producers: dict[bool, _Producer] = {}
        """By whether it sends each message in a batch of its own."""
        self._replaced: list[_Producer] = []
        self._tls_files = [str(self._properties[name]) for name in _TLS_FILES if name in self._properties]
        self._tls_signature: object = None
        self._starting = asyncio.Lock()

    async def send(self, message: Message) -> Attempt:
        attempt = await self._send(message, alone=False)
        if attempt.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:  # the broker's limit applies to a batch, and fails all its messages
            return await self._send(message, alone=True)
        return attempt

    async def _send(self, message: Message, *, alone: bool) -> Attempt:
        loop = asyncio.get_running_loop()
        report: asyncio.Future[KafkaError | None] = loop.create_future()

        def on_report(error: KafkaError | None, _: object) -> None:
            with suppress(RuntimeError):  # the loop has closed
                loop.call_soon_threadsafe(report.set_result, error)

        try:
            producer = await self._running_producer(alone=alone)
            producer.produce(self._topic, message, on_report)
        except KafkaException as refusal:
            return _failed(refusal.args[0])
        except BufferError:
            return Attempt(NOT_SENT, "the producer's queue is full")
        error = await shielded(report)
        if error is not None:
            return _failed(error, producer.last_error)
        producer.last_error = ""
        return ACCEPTED

    async def _running_producer(self, *, alone: bool) -> _Producer:
        async with self._starting:
            with suppress(OSError):  # a file is being replaced, or the new producer reports it
                self._retire_outdated_producers()
            if alone not in self._producers or self._producers[alone].is_stopped:
                properties = {**self._properties, **_UNBATCHED} if alone else self._properties
                self._producers[alone] = await asyncio.to_thread(_Producer, properties)
            return self._producers[alone]

    def _retire_outdated_producers(self) -> None:
        self._replaced = [producer for producer in self._replaced if not producer.is_stopped]
        signature = file_signature(self._tls_files)
        if signature == self._tls_signature:
            return
        self._tls_signature = signature
        self._replaced += self._producers.values()
        self._producers.clear()
        for producer in self._replaced:
            producer.is_replaced = True

    async def close(self) -> None:
        for producer in (*self._replaced, *self._producers.values()):
            producer.is_stopped = True
            await asyncio.to_thread(producer.thread.join, 5 * POLL_S)


def _failed(error: KafkaError, cause: str = "") -> Attempt:
    status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE if error.code() == KafkaError.MSG_SIZE_TOO_LARGE else NOT_SENT
    return Attempt(status, f"{error.str()} ({cause})" if cause else error.str())
