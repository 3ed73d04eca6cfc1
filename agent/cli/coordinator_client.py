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
from typing import Any, Final, TypeVar

from agent.cli import http_client
from agent.cli.responses import objects_of
from agent.coordinator.etag import policy_etag
from agent.runtime.trust import client_context

ADDRESS_DEFAULT: Final = "http://127.0.0.1:15040"
TIMEOUT_S: Final = 10.0
PATIENCE_S: Final = 12.0
"""While no replica leads, or none answers: a new leader is there within 10 s."""
PAUSE_S: Final = 0.5
T = TypeVar("T")
TRIES_MAX: Final = 20
"""To change a policy that others change too."""


class CoordinatorError(Exception):
    """No replica answers, or not what was asked for. `status`: of the answer, 0 where there was none; `code`: the API's word."""

    def __init__(self, text: str, status: int = 0, code: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.code = code


_objects = objects_of("the coordinator", CoordinatorError)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """What every command has that asks the coordinator; `client` takes it."""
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


def client(args: argparse.Namespace) -> "Coordinator":
    """Raises CoordinatorError where files cannot be read."""
    try:
        token = args.token_file.read_text(encoding="utf-8").strip() if args.token_file else os.environ.get("PILOTFISH_TOKEN", "")
        context = client_context(args.authorities)
        if args.authorities:
            context.check_hostname = False  # certificates of a mesh name no hosts
        if args.certificate:
            context.load_cert_chain(args.certificate, args.key)
    except (OSError, UnicodeDecodeError) as error:
        raise CoordinatorError(f"cannot read the token or TLS files: {error}") from None
    return Coordinator([url.strip() for url in args.coordinator.split(",") if url.strip()], token, context)


class Coordinator:
    """The API at some replicas; the next one is asked where one does not answer."""

    def __init__(self, urls: list[str], token: str = "", context: ssl.SSLContext | None = None) -> None:
        self._urls = [url if "://" in url else f"http://{url}" for url in urls]
        self._token = token
        self._context = context

    def get(self, path: str) -> Any:
        """The JSON at a path. Raises CoordinatorError."""
        return self.call("GET", path)

    def post(self, path: str, body: Any = None) -> Any:
        """The JSON that answers one. Raises CoordinatorError."""
        return self.call("POST", path, {} if body is None else body)

    def change(self, path: str, read: Callable[[], dict[str, Any]], changed: Callable[[dict[str, Any]], None]) -> Any:
        """PUT the policy that `read` finds (empty: there is none) after `changed` has had it; anew where somebody else was quicker."""
        for _ in range(TRIES_MAX):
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
        """Waits through a change of the leader; nothing is done twice. Raises CoordinatorError."""
        data = None if body is None else json.dumps(body)
        return self._patiently(lambda url: self._once(url, method, path, data, headers))

    def _patiently(self, ask: Callable[[str], T]) -> T:
        """What the first replica says that can, once there is one. Raises CoordinatorError."""
        end = time.monotonic() + PATIENCE_S
        while True:
            last: CoordinatorError | None = None
            for url in self._urls:
                try:
                    return ask(url)
                except http_client.InvalidAddress as error:
                    raise CoordinatorError(str(error)) from None
                except CoordinatorError as error:
                    if last is None or error.status:  # what one says tells more than that another is silent
                        last = error
                    if error.status != 503 and error.code != "unreachable":
                        raise
            if time.monotonic() + PAUSE_S > end:
                raise last or CoordinatorError("no coordinator address: pass --coordinator URL")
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
        connection, response = self._patiently(partial(self._stream, path, ""))
        with connection:
            yield response

    def events(self, path: str) -> Iterator[dict[str, Any]]:
        """Yield server-sent events indefinitely, resuming at the next leader when a stream ends. Raises CoordinatorError."""
        latest = ""
        while True:
            connection, response = self._patiently(partial(self._stream, path, latest))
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
