"""Coordinator API client. Authenticates with a token or certificate and uses any replica that responds."""

import argparse
import json
import os
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http.client import HTTPResponse
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from agent.cli import http_client
from agent.cli.responses import Response, decode
from agent.fleet.coordinator.api.responses import Agent, FleetEvent
from agent.fleet.coordinator.etag import policy_etag
from agent.runtime.trust import client_context, require_server_id

if TYPE_CHECKING:
    from typing_extensions import TypeForm

Policy = dict[str, Any]
"""A policy's JSON. Commands change its settings by name, and keep those that they do not know."""
ADDRESS_DEFAULT: Final = "http://127.0.0.1:15040"
TIMEOUT_S: Final = 10.0
FAILOVER_WAIT_S: Final = 12.0
"""How long to retry while there is no leader or no replica responds. Failover takes under 10 s."""
PAUSE_S: Final = 0.5
ATTEMPTS_MAX: Final = 20
"""Maximum attempts to update a policy under concurrent changes."""


class CoordinatorError(Exception):
    """A request failed. `status` is the HTTP status, or 0 without a response; `code` is the API's error code."""

    def __init__(self, text: str, status: int = 0, code: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.code = code


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the connection options that `client` reads."""
    parser.add_argument(
        "--coordinator",
        default=os.environ.get("PILOTFISH_COORDINATOR", ADDRESS_DEFAULT),
        help="comma-separated coordinator URLs; also set by $PILOTFISH_COORDINATOR",
    )
    parser.add_argument("--token-file", type=Path, help="file containing the API token (default: the token in $PILOTFISH_TOKEN)")
    parser.add_argument("--certificate", help="PEM client certificate, used instead of a token")
    parser.add_argument("--key", help="PEM private key for --certificate")
    parser.add_argument(
        "--authorities",
        "--ca-file",
        help="PEM file of trusted CAs; host names are then not checked (default: the system trust store, with host name checks)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")


def client(args: argparse.Namespace, server_id: str = "") -> Coordinator:
    """Build a client from the options. With `server_id`, it trusts only that SPIFFE ID. Raises CoordinatorError."""
    try:
        token = args.token_file.read_text(encoding="utf-8").strip() if args.token_file else os.environ.get("PILOTFISH_TOKEN", "")
        context = client_context(args.authorities, args.certificate, args.key)
        if args.authorities:
            context.check_hostname = False  # mesh certificates name no hosts
    except (OSError, UnicodeDecodeError) as error:
        raise CoordinatorError(f"cannot read the token or TLS files: {error}") from None
    urls = [url.strip() for url in args.coordinator.split(",") if url.strip()]
    if server_id:
        if not all(url.startswith("https://") for url in urls):
            raise CoordinatorError("--server-id needs https:// URLs in --coordinator")
        require_server_id(context, server_id)
    return Coordinator(urls, token, context)


class Coordinator:
    """A coordinator API client that fails over between replicas."""

    def __init__(self, urls: list[str], token: str = "", context: ssl.SSLContext | None = None) -> None:
        self._urls = [url if "://" in url else f"http://{url}" for url in urls]
        self._credentials = {"Authorization": f"Bearer {token}"} if token else {}
        self._context = context

    def get[T](self, path: str, kind: TypeForm[T]) -> Response[T]:
        """Fetch and decode a JSON document. Raises CoordinatorError."""
        return self.call("GET", path, kind)

    def post[T](self, path: str, kind: TypeForm[T], body: object = None) -> Response[T]:
        """Post JSON and decode the response. Raises CoordinatorError."""
        return self.call("POST", path, kind, {} if body is None else body)

    def change[T](self, path: str, kind: TypeForm[T], read: Callable[[], Policy], changed: Callable[[Policy], None]) -> Response[T]:
        """Read, modify and PUT a policy, retrying on concurrent changes. `read` returns {} if there is none."""
        for _ in range(ATTEMPTS_MAX):
            policy = read()
            match = {"If-Match": policy_etag(policy)} if policy else {}
            changed(policy)
            try:
                return self.call("PUT", path, kind, policy, match)
            except CoordinatorError as error:
                if error.status != 412:
                    raise
        raise CoordinatorError("the policy was not updated because of repeated concurrent changes; try again")

    def call[T](self, method: str, path: str, kind: TypeForm[T], body: object = None, headers: Mapping[str, str] = {}) -> Response[T]:
        """Send a request, waiting out a leader change. It is never applied twice. Raises CoordinatorError."""
        data = None if body is None else json.dumps(body)
        return self._with_failover(lambda url: decode(self._once(url, method, path, data, headers), kind, url + path, CoordinatorError))

    def _with_failover[T](self, attempt: Callable[[str], T]) -> T:
        """Try the replicas in turn until one can serve the request. Raises CoordinatorError."""
        deadline = time.monotonic() + FAILOVER_WAIT_S
        while True:
            last_error: CoordinatorError | None = None
            for url in self._urls:
                try:
                    return attempt(url)
                except http_client.InvalidAddress as error:
                    raise CoordinatorError(str(error)) from None
                except CoordinatorError as error:
                    if last_error is None or error.status:  # prefer an error response to a connection failure
                        last_error = error
                    if error.status != 503 and error.code != "unreachable":
                        raise
            if time.monotonic() + PAUSE_S > deadline:
                raise last_error or CoordinatorError("no coordinator address: pass --coordinator URL")
            time.sleep(PAUSE_S)

    def _once(self, url: str, method: str, path: str, data: str | None, headers: Mapping[str, str]) -> object:
        headers = {"Content-Type": "application/json", **headers, **self._credentials}
        try:
            with http_client.request(url, method, path, data, headers, timeout_s=TIMEOUT_S, tls=self._context) as response:
                return _read(url + path, response.status, response.read())
        except http_client.ConnectError as error:
            raise CoordinatorError(f"{url} is unreachable: {error}", 0, "unreachable") from None
        except OSError as error:
            # TLS 1.3 reports a rejected client certificate only after the handshake.
            code = "unreachable" if method == "GET" and not isinstance(error, ssl.SSLError) else "no_answer"
            raise CoordinatorError(f"{url}{path}: no response: {error!r}", 0, code) from None

    @contextmanager
    def download(self, path: str) -> Iterator[HTTPResponse]:
        """A successful response whose body the caller streams. Raises CoordinatorError or OSError."""
        _, connection, response = self._with_failover(partial(self._stream, path, ""))
        with connection:
            yield response

    def agents(self) -> Iterator[Response[Agent]]:
        """Every agent's record, fetched a page at a time."""
        page, sent = self.get("/v1/agents", list[Agent])
        while page:
            yield from map(Response, page, sent, strict=True)
            page, sent = self.get(f"/v1/agents?after={quote(page[-1]['id'], safe='')}", list[Agent])

    def events(self, path: str) -> Iterator[Response[FleetEvent]]:
        """Yield server-sent events indefinitely, resuming at the next leader when a stream ends. Raises CoordinatorError."""
        latest = ""
        while True:
            url, connection, response = self._with_failover(partial(self._stream, path, latest))
            with suppress(OSError, ValueError), connection:
                for name, data in http_client.server_sent_events(response):
                    if name != "gap":
                        event = decode(json.loads(data), FleetEvent, url + path, CoordinatorError)
                        latest = event.value["id"]
                        yield event
            time.sleep(PAUSE_S)

    def _stream(self, path: str, latest: str, url: str) -> tuple[str, ExitStack, HTTPResponse]:
        """Open a replica's stream after event `latest`. The returned stack closes the connection."""
        headers = {**({"Last-Event-ID": latest} if latest else {}), **self._credentials}
        try:
            with ExitStack() as stack:
                request = http_client.request(url, "GET", path, None, headers, timeout_s=TIMEOUT_S, tls=self._context, stream=True)
                response = stack.enter_context(request)
                if response.status != 200:
                    _read(url + path, response.status, response.read())
                return url, stack.pop_all(), response
        except OSError as error:
            code = "" if isinstance(error.__cause__ or error, ssl.SSLError) else "unreachable"
            raise CoordinatorError(f"{url} is unreachable: {error}", 0, code) from None


def _read(where: str, status: int, text: bytes) -> object:
    try:
        value = json.loads(text)
    except ValueError:
        raise CoordinatorError(f"{where}: status {status} without a JSON body; check that this is a coordinator address", status) from None
    if status >= 400:
        found = value if isinstance(value, dict) else {}
        raise CoordinatorError(str(found.get("detail") or found.get("error") or status), status, str(found.get("error", "")))
    return value
