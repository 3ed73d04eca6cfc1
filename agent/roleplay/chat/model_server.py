"""Calls a model's server through this agent's own proxy, for completions and for embeddings."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from string import punctuation
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from agent import __version__
from agent.core.http.head import RequestHead, parse_request_head
from agent.proxy.inference.core.text_events import TextParser
from agent.runtime.local_request import LocalRequest


class ChatCall(NamedTuple):
    """What a turn shares with the proxy."""

    parser: TextParser
    """Counts a stream's tokens."""
    admitted_texts: list[str]
    """Plugins have seen these."""
    on_usage: Callable[[bytes], None] | None
    """Gets the event with a stream's usage, if the client has not asked for that."""


class ModelServer:
    """One route of a server. `accept` makes the proxy's protocol for a new connection."""

    def __init__(self, accept: Callable[[], Any], upstream: str, path: str) -> None:
        base = urlsplit(upstream)
        target = f"{base.path.rstrip('/')}/{path}?{base.query}".removesuffix("?")
        name, colon, port = base.netloc.partition(":")
        self._accept = accept
        self._target = quote(target, safe=punctuation)
        self._host = base.netloc
        self._local_host = f"{name}.localhost{colon}{port}"
        self._local_models: set[str] = set()

    @asynccontextmanager
    async def post(self, model: str, body: bytes, headers: Mapping[str, str], chat: ChatCall | None = None) -> AsyncIterator[LocalRequest]:
        """Send JSON, and yield the response. Raises ResponseError or TimeoutError.

        Ollama on loopback answers with an empty 403 unless the Host header is local. The request
        is then repeated with such a name, which the model's later requests have at once.
        """
        if model not in self._local_models:
            async with self._request(self._host, body, headers, chat) as response:
                if response.head.status != 403 or (await response.read()).strip():
                    yield response
                    return
        async with self._request(self._local_host, body, headers, chat) as response:
            if response.head.status < 500 and response.head.status != 403:
                self._local_models.add(model)
            yield response

    def head_for(self, user: str) -> RequestHead:
        """Return what plugins see of a call for this user."""
        return parse_request_head(self._head(self._host, b"", {"X-User-Id": quote(user, safe="@")}))

    def _head(self, host: str, body: bytes, headers: Mapping[str, str]) -> bytes:
        fields = {
            "Host": host,
            "Content-Type": "application/json",
            "Content-Length": len(body),
            "User-Agent": f"pilotfish/{__version__}",
            "Accept": "*/*",
            "Accept-Encoding": "identity",
            **headers,
        }
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        return f"POST {self._target} HTTP/1.1\r\n{lines}\r\n".encode()

    def _request(self, host: str, body: bytes, headers: Mapping[str, str], chat: ChatCall | None) -> LocalRequest:
        connection = self._accept()
        connection.is_internal = True
        if chat is not None:
            connection.text_parser, connection.admitted_texts, connection.on_usage = chat
        return LocalRequest(connection, self._head(host, body, headers) + body)
