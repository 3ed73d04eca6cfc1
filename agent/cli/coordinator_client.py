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
from typing import Any, Final
from urllib.parse import quote

from agent.cli import http_client
from agent.cli.responses import objects_of
from agent.fleet.coordinator.etag import policy_etag
from agent.runtime.trust import client_context, require_server_id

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


_objects = objects_of("the coordinator", CoordinatorError)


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
        self._token = token
        self._context = context

    def get(self, path: str) -> Any:
        """Fetch a JSON document. Raises CoordinatorError."""
        return self.call("GET", path)

    def post(self, path: str, body: Any = None) -> Any:
        """Post JSON and return the JSON response. Raises CoordinatorError."""
        return self.call("POST", path, {} if body is None else body)

    def change(self, path: str, read: Callable[[], dict[str, Any]], changed: Callable[[dict[str, Any]], None]) -> Any:
        """Read, modify and PUT a policy, retrying on concurrent changes. `read` returns {} if there is none."""
        for _ in range(ATTEMPTS_MAX):
            policy = read()
            match = {"If-Match": policy_etag(policy)} if policy else {}
            changed(policy)
            try:
                return self.call("PUT", path, policy, match)
            except CoordinatorError as error:
                if error.status != 412:
                    raise
        raise CoordinatorError("the policy was not updated because of repeated concurrent changes; try again")

    def call(self, method: str, path: str, body: Any = None, headers: Mapping[str, str] = {}) -> Any:
        """Send a request, waiting out a leader change. It is never applied twice. Raises CoordinatorError."""
        data = None if body is None else json.dumps(body)
        return self._with_failover(lambda url: self._once(url, method, path, data, headers))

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

    def _headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}

    def _once(self, url: str, method: str, path: str, data: str | None, headers: Mapping[str, str]) -> Any:
        headers = {"Content-Type": "application/json", **headers, **self._headers()}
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
        connection, response = self._with_failover(partial(self._stream, path, ""))
        with connection:
            yield response

    def agents(self) -> Iterator[dict[str, Any]]:
        """Every agent's record, fetched a page at a time."""
        page = self.get("/v1/agents")
        while page:
            yield from page
            page = self.get(f"/v1/agents?after={quote(page[-1]['id'], safe='')}")

    def events(self, path: str) -> Iterator[dict[str, Any]]:
        """Yield server-sent events indefinitely, resuming at the next leader when a stream ends. Raises CoordinatorError."""
        latest = ""
        while True:
            connection, response = self._with_failover(partial(self._stream, path, latest))
            with suppress(OSError, ValueError), connection:
                for _, data in http_client.server_sent_events(response):
                    event = json.loads(data)
                    latest = event.get("id", latest)
                    yield event
            time.sleep(PAUSE_S)

    def _stream(self, path: str, latest: str, url: str) -> tuple[ExitStack, HTTPResponse]:
        """Open a replica's stream after event `latest`. The returned stack closes the connection."""
        headers = {**({"Last-Event-ID": latest} if latest else {}), **self._headers()}
        try:
            with ExitStack() as stack:
                request = http_client.request(url, "GET", path, None, headers, timeout_s=TIMEOUT_S, tls=self._context, stream=True)
                response = stack.enter_context(request)
                if response.status != 200:
                    _read(url + path, response.status, response.read())
                return stack.pop_all(), response
        except OSError as error:
            code = "" if isinstance(error.__cause__ or error, ssl.SSLError) else "unreachable"
            raise CoordinatorError(f"{url} is unreachable: {error}", 0, code) from None


def _read(where: str, status: int, text: bytes) -> Any:
    try:
        value = json.loads(text, object_hook=_objects)
    except ValueError:
        raise CoordinatorError(f"{where}: status {status} without a JSON body; check that this is a coordinator address", status) from None
    if status >= 400:
        found = value if isinstance(value, dict) else {}
        raise CoordinatorError(str(found.get("detail") or found.get("error") or status), status, str(found.get("error", "")))
    return value
