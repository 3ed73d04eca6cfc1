"""A redis-py connection to one node, with raw replies, a timeout on every call and no retries."""

import asyncio
import ssl
from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct
from redis.asyncio.connection import Connection, DefaultParser
from redis.exceptions import RedisError, ResponseError

from agent.cache.redis.validate import split_place
from agent.runtime import outbound

CHUNK: Final = 512
"""Commands per pipeline. A node processes them without pausing."""
READ_BYTES: Final = 64 * 1024

Argument = str | bytes | int | float


class ConnectionOptions(Struct, frozen=True):
    """Shared by all nodes. `server_name` overrides the host in certificate checks, and `name` is sent with CLIENT SETNAME."""

    username: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None
    server_name: str = ""
    timeout_s: float = 2.0
    name: str = ""


class NodeError(Exception):
    """A node did not respond, so the outcome of the last command is unknown."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"{address}: {reason}")
        self.address = address
        self.reason = reason


class ReplyError(Exception):
    """An error reply. `code` is its first word."""

    def __init__(self, address: str, text: str) -> None:
        super().__init__(f"{address}: {text}")
        self.address = address
        self.text = text
        self.code = text.partition(" ")[0]


class _Parser(DefaultParser):  # type: ignore[misc,valid-type]
    @classmethod
    def parse_error(cls, response: str) -> ResponseError:
        """Keep error replies verbatim. redis-py would strip their prefix and treat some, such as LOADING, as connection failures."""
        return ResponseError(response)


class _Connection(Connection):
    def __init__(self, host: str, port: int, access: ConnectionOptions) -> None:
        super().__init__(
            host=host,
            port=port,
            username=access.username if access.password else None,
            password=access.password,
            client_name=access.name,
            protocol=2,
            parser_class=_Parser,
            driver_info=None,
            socket_read_size=READ_BYTES,
            socket_timeout=None,  # Node applies one timeout to each batch
            socket_connect_timeout=None,
        )
        self._tls = {"ssl": access.tls, "server_hostname": access.server_name or host} if access.tls else {}
        self._dialled = host, port

    async def _connect(self) -> None:
        self._dialled = await asyncio.to_thread(outbound.address_blocking, self.host, self.port)  # a command's mesh has its own loop
        await super()._connect()  # type: ignore[no-untyped-call]

    def _connection_arguments(self) -> dict[str, Any]:
        """redis-py's SSLConnection cannot verify a server name that differs from the host."""
        return {"host": self._dialled[0], "port": self._dialled[1], **self._tls}


class Node:
    """Connects on first use, and again after an error."""

    def __init__(self, address: str, access: ConnectionOptions) -> None:
        """Raises ValueError for an invalid address."""
        self.address = address
        place = split_place(address)
        if place is None:
            raise ValueError(f"found {address!r}, expected host:port")
        self.host, self.port = place
        self._access = access
        self._connection = _Connection(self.host, self.port, access)
        self._lock = asyncio.Lock()

    async def ask(self, *words: Argument, timeout_s: float = 0.0) -> Any:
        """Send one command and return its undecoded reply. Raises NodeError, ReplyError."""
        (answer,) = await self.ask_many([words], timeout_s=timeout_s)
        if isinstance(answer, ReplyError):
            raise answer
        return answer

    async def text(self, *words: Argument, timeout_s: float = 0.0) -> str:
        """Send one command and decode its reply as text. Raises NodeError, ReplyError."""
        answer = await self.ask(*words, timeout_s=timeout_s)
        if not isinstance(answer, bytes):
            raise NodeError(self.address, f"{words[0]!r}: found {type(answer).__name__}, expected text")
        return answer.decode("utf-8", "replace")

    async def ask_many(self, commands: Sequence[Sequence[Argument]], timeout_s: float = 0.0) -> list[Any]:
        """Pipeline commands in chunks, each with its own timeout. Error replies are returned as ReplyError. Raises NodeError."""
        answers: list[Any] = []
        async with self._lock:
            try:
                for at in range(0, len(commands), CHUNK):
                    async with asyncio.timeout(timeout_s or self._access.timeout_s):
                        answers.extend(await self._chunk(commands[at : at + CHUNK]))
            except TimeoutError as error:
                await self.close()
                raise NodeError(self.address, f"no response within {timeout_s or self._access.timeout_s:g} s") from error
            except (OSError, RedisError) as error:
                await self.close()
                raise NodeError(self.address, str(error) or type(error).__name__) from error
            except BaseException:
                await self.close()
                raise
        return answers

    async def _chunk(self, commands: Sequence[Sequence[Argument]]) -> list[Any]:
        await self._connection.send_packed_command(self._connection.pack_commands(commands))
        replies: list[Any] = []
        for _ in commands:
            try:
                replies.append(await self._connection.read_response())
            except ResponseError as error:
                replies.append(ReplyError(self.address, str(error)))
        return replies

    async def close(self) -> None:
        """Close the connection, if it is open."""
        await self._connection.disconnect(nowait=True)
