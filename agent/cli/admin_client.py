"""Admin API client for commands that query a running agent."""

import argparse
import json
import os
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from http.client import HTTPResponse
from typing import TYPE_CHECKING

from agent.cli import http_client
from agent.cli.http_client import TIMEOUT_S
from agent.cli.responses import Response, decode

if TYPE_CHECKING:
    from typing_extensions import TypeForm

FAN_OUT_TIMEOUT_S = 20.0
"""Timeout for requests that fan out to every member and wait for unresponsive ones."""


class AdminError(Exception):
    """The agent did not respond, or returned an error or unexpected response."""


def add_admin(parser: argparse.ArgumentParser) -> None:
    """Add the `--admin` option."""
    parser.add_argument(
        "--admin",
        default=os.environ.get("PILOTFISH_ADMIN") or "127.0.0.1:15020",
        help="agent's admin address, host:port or unix:/path (default: $PILOTFISH_ADMIN, then 127.0.0.1:15020)",
    )


def agent_request(
    address: str,
    method: str,
    target: str,
    body: str | bytes | None = None,
    headers: Mapping[str, str] = {},
    *,
    timeout_s: float = TIMEOUT_S,
    stream: bool = False,
) -> AbstractContextManager[HTTPResponse]:
    """`http_client.request` with the credentials in ``$PILOTFISH_ACCESS_*``. Raises AdminError if they are unreadable."""
    tls = None
    if any(name.startswith("PILOTFISH_ACCESS_") for name in os.environ):
        from pilotfish import Credentials, SidecarError  # slow to import, and health checks do not need it

        credentials = Credentials.from_environment()
        try:
            headers = {**credentials.headers(), **headers}
            tls = credentials.tls() if address.startswith("https://") else None
        except SidecarError as error:
            raise AdminError(error.detail) from None
    return http_client.request(address, method, target, body, headers, timeout_s=timeout_s, tls=tls, stream=stream)


class Admin:
    """A client for the admin API at ``host:port``, ``http://host:port`` or ``unix:/path``. It ignores proxy variables."""

    def __init__(self, address: str) -> None:
        self.address = address

    def get[T](self, path: str, kind: TypeForm[T]) -> Response[T]:
        """Fetch and decode a JSON document. Raises AdminError."""
        return self.decode(path, self.call("GET", path), kind)

    def post[T](self, path: str, kind: TypeForm[T], body: object = None) -> Response[T]:
        """Post JSON and decode the response. Raises AdminError."""
        return self.decode(path, self.call("POST", path, {} if body is None else body), kind)

    def call(self, method: str, path: str, body: object = None) -> object:
        """Send a request and return the JSON response, whatever its shape. Raises AdminError."""
        data = None if body is None else json.dumps(body)
        status, text = self._exchange(method, path, data, TIMEOUT_S if method == "GET" else FAN_OUT_TIMEOUT_S)
        if status not in (200, 202):
            raise self._refusal(path, status, text)
        return self._parse(path, text)

    def read[T](self, path: str, text: bytes, kind: TypeForm[T]) -> Response[T]:
        """Decode the body that `path` returned. Raises AdminError."""
        return self.decode(path, self._parse(path, text), kind)

    def _parse(self, path: str, text: bytes) -> object:
        try:
            return json.loads(text)
        except ValueError as error:
            raise self._failure(path, error) from error

    def decode[T](self, path: str, sent: object, kind: TypeForm[T]) -> Response[T]:
        """Decode the JSON that `path` returned. Raises AdminError."""
        return decode(sent, kind, self.address + path, AdminError)

    def text(self, path: str) -> str:
        """Fetch a text document. Raises AdminError."""
        status, body = self._exchange("GET", path, None, TIMEOUT_S)
        if status != 200:
            raise AdminError(f"{self.address}{path}: {status}")
        return body.decode("utf-8", "replace")

    def _exchange(self, method: str, path: str, body: str | None, timeout_s: float) -> tuple[int, bytes]:
        try:
            with agent_request(self.address, method, path, body, timeout_s=timeout_s) as response:
                return response.status, response.read()
        except (OSError, ValueError) as error:
            raise self._failure(path, error) from error

    def _failure(self, path: str, error: Exception) -> AdminError:
        message = f"{self.address}{path}: {error}"
        if isinstance(error.__cause__, ConnectionRefusedError):
            message += ". Is an agent running at that address?"
        return AdminError(message)

    def _refusal(self, path: str, status: int, text: bytes) -> AdminError:
        sent = self._parse(path, text)
        message = (sent.get("error") or sent.get("reason") or "") if isinstance(sent, dict) else ""
        return AdminError(f"{self.address}{path}: {status} {message}")

    @contextmanager
    def download(self, path: str, timeout_s: float = http_client.STREAM_IDLE_S) -> Iterator[HTTPResponse]:
        """A successful response whose body the caller streams. Raises AdminError."""
        try:
            with agent_request(self.address, "GET", path, stream=True, timeout_s=timeout_s) as response:
                if response.status != 200:
                    raise self._refusal(path, response.status, response.read())
                yield response
        except (OSError, ValueError) as error:
            raise self._failure(path, error) from error

    def events(self, path: str) -> Iterator[tuple[str, object]]:
        """Name and data of each server-sent event, until the agent ends the stream. Raises AdminError."""
        with self.download(path, TIMEOUT_S) as response:
            for name, data in http_client.server_sent_events(response):
                yield name, json.loads(data)
