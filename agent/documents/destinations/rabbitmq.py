"""Publishes events to a RabbitMQ exchange as persistent messages, and waits for the broker's confirmation."""

import asyncio
from contextlib import suppress
from http import HTTPStatus
from typing import Any, NamedTuple

import pika
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.channel import Channel
from pika.exceptions import ConnectionWrongStateError
from pika.spec import Basic

from agent.documents.destinations.config import Destination
from agent.documents.destinations.interfaces import ACCEPTED, NOT_SENT, TIMEOUT_S, Attempt, Message
from agent.runtime import outbound
from agent.runtime.trust import client_context


class _Unconfirmed(NamedTuple):
    message_id: str
    result: asyncio.Future[Attempt]


class _Publisher:
    """One connection with one channel. Any error ends both."""

    def __init__(self, parameters: pika.URLParameters) -> None:
        self.problem = ""
        """Why it has ended."""
        self._settled = asyncio.Event()
        """Set once it is open, or has ended."""
        self._channel: Channel | None = None
        self._published = 0
        self._unconfirmed: dict[int, _Unconfirmed] = {}
        self._connection = AsyncioConnection(parameters, self._on_connected, self._on_closed, self._on_closed, asyncio.get_running_loop())

    def _on_connected(self, connection: Any) -> None:
        connection.channel(on_open_callback=self._on_channel)

    def _on_channel(self, channel: Channel) -> None:
        self._channel = channel
        channel.add_on_close_callback(self._on_closed)
        channel.add_on_return_callback(self._on_returned)
        channel.confirm_delivery(self._on_confirmed, lambda frame: self._settled.set())

    def _on_closed(self, source: object, error: BaseException) -> None:
        self.close(repr(error))

    def _on_returned(self, channel: Channel, method: Any, properties: Any, body: bytes) -> None:
        """The broker returns a message that reaches no queue, and then confirms it."""
        for message_id, result in self._unconfirmed.values():
            if message_id == properties.message_id:
                _resolve(result, Attempt(HTTPStatus.NOT_FOUND, f"no queue is bound to the exchange for {method.routing_key}"))

    def _on_confirmed(self, frame: Any) -> None:
        method = frame.method
        attempt = ACCEPTED if isinstance(method, Basic.Ack) else Attempt(HTTPStatus.SERVICE_UNAVAILABLE, "a queue rejected the message")
        tags = [tag for tag in self._unconfirmed if tag <= method.delivery_tag] if method.multiple else [method.delivery_tag]
        for tag in tags:
            if tag in self._unconfirmed:
                _resolve(self._unconfirmed.pop(tag).result, attempt)

    async def publish(self, exchange: str, message: Message) -> Attempt:
        await self._settled.wait()
        if self.problem or self._channel is None or not self._channel.is_open:
            return Attempt(NOT_SENT, self.problem or "the channel is closing")
        properties = pika.BasicProperties(
            content_type="application/json",
            delivery_mode=pika.DeliveryMode.Persistent,
            message_id=message.id,
            type=message.type,
            headers={"key": message.key},
        )
        self._channel.basic_publish(exchange, message.type, message.body, properties, mandatory=True)
        self._published += 1
        result: asyncio.Future[Attempt] = asyncio.get_running_loop().create_future()
        self._unconfirmed[self._published] = _Unconfirmed(message.id, result)
        return await result

    def close(self, problem: str) -> None:
        if self.problem:
            return
        self.problem = problem
        self._settled.set()
        for unconfirmed in self._unconfirmed.values():
            _resolve(unconfirmed.result, Attempt(NOT_SENT, problem))
        self._unconfirmed.clear()
        with suppress(ConnectionWrongStateError):  # it has closed already
            self._connection.close()


def _resolve(result: asyncio.Future[Attempt], attempt: Attempt) -> None:
    if not result.done():
        result.set_result(attempt)


class RabbitMqSink:
    """An attempt that times out leaves the connection open, so that its retry cannot overtake it. Heartbeats end a dead one."""

    def __init__(self, destination: Destination) -> None:
        self._url, _, self._exchange = destination.url.partition("?exchange=")
        self._ca_file = destination.ca_file
        self._publisher: _Publisher | None = None
        self._connecting = asyncio.Lock()

    async def send(self, message: Message) -> Attempt:
        async with self._connecting:
            if self._publisher is None or self._publisher.problem:
                try:
                    parameters = await asyncio.to_thread(self._parameters)
                    parameters.host, parameters.port = await outbound.address(parameters.host, parameters.port)
                except (OSError, ValueError) as error:
                    return Attempt(NOT_SENT, repr(error))
                self._publisher = _Publisher(parameters)
        return await self._publisher.publish(self._exchange, message)

    def _parameters(self) -> pika.URLParameters:
        """Reads the CAs' files."""
        parameters = pika.URLParameters(self._url)
        parameters.heartbeat = int(TIMEOUT_S)
        parameters.blocked_connection_timeout = TIMEOUT_S
        if parameters.ssl_options is not None:
            parameters.ssl_options = pika.SSLOptions(client_context(self._ca_file), parameters.host)
        return parameters

    async def close(self) -> None:
        if self._publisher is not None:
            self._publisher.close("the agent is stopping")
