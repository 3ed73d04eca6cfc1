"""Issues workload certificates to callers that present a ServiceAccount token. Replicas share the CA through one Secret."""

import asyncio
import base64
import os
import re
import ssl
from io import FileIO
from tempfile import TemporaryFile
from time import time
from typing import Final

import msgspec
from aiohttp import web

from agent.fleet.identity.authority import (
    CERTIFICATES_PATH,
    ISSUER_NAME,
    Authority,
    IssuedCertificate,
    Root,
    advance,
    external_root,
    new_request,
    renewal_delay_s,
    sign,
)
from agent.fleet.injector.config import IssuerConfig
from agent.fleet.injector.constants import TOKEN_AUDIENCE
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from agent.runtime.log import Logger
from agent.runtime.runner import listen, make_runner
from agent.runtime.trust import load_certificate

STATE_KEY: Final = "authority.json"
REQUEST_BYTES_MAX: Final = 8192
REVIEWS_MAX: Final = 128
"""TokenReviews in flight. Further callers get 429 and retry."""
_ACCOUNT: Final = re.compile(r"system:serviceaccount:([a-z0-9][a-z0-9-]*):([a-z0-9][a-z0-9.-]*)")


def _memory_file() -> FileIO:
    """Some builds of Python, such as conda's, lack `memfd_create`. Every container has /dev/shm."""
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("issuer"), "wb", 0)
    return TemporaryFile(buffering=0, dir="/dev/shm")


class Issuer:
    """An HTTPS server whose own certificate comes from the CA. Other services may add routes to `app` before `start`."""

    def __init__(self, config: IssuerConfig, api: Kubernetes, log: Logger) -> None:
        self._config = config
        self._api = api
        self._log = log
        self._poll_s = min(30.0, config.certificate_lifetime / 20)
        self._authority: Authority | None = None
        self._reviews = asyncio.Semaphore(REVIEWS_MAX)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.minimum_version = ssl.TLSVersion.TLSv1_3
        self.requests = dict.fromkeys(("issued", "refused", "unavailable"), 0)
        self.app = web.Application(client_max_size=REQUEST_BYTES_MAX)
        self.app.router.add_post(CERTIFICATES_PATH, self._handle)
        self._runner = make_runner(self.app, handle_signals=False)

    @property
    def authority(self) -> Authority:
        assert self._authority is not None, "not started"
        return self._authority

    async def start(self) -> str:
        """Load or create the CA, listen, and return the address. Raises OSError."""
        await self._sync()
        await self._runner.setup()
        return await listen(self._runner, self._config.listen, self._context)

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def run(self) -> None:
        """Rotate the CA when due, and follow rotations by other replicas."""
        while True:
            left_s = self.authority.roots[0].expires - time()  # this server's own certificate ends then too
            await asyncio.sleep(min(self._poll_s, max(left_s / 6, 0.5)) if left_s > 0 else self._poll_s)
            try:
                await self._sync()
            except OSError as error:
                self._log.warning("certificate authority not refreshed", error=str(error))

    async def _sync(self) -> None:
        try:
            try:
                authority = await self._advance_secret()
            except KubernetesError as error:
                if error.status != 409:
                    raise
                authority = await self._advance_secret()  # another replica wrote first
            if authority != self._authority:
                self._certify_server(authority)
                self._authority = authority
                self._log.info("certificate authority loaded", roots=len(authority.roots), generation=authority.generation)
        except (KubernetesError, ValueError, msgspec.DecodeError) as error:
            raise OSError(f"Secret {self._config.secret}: {error}") from error

    async def _advance_secret(self) -> Authority:
        config = self._config
        namespace, _, name = config.secret.partition("/")
        secrets = f"/api/v1/namespaces/{namespace}/secrets"
        stored = None
        try:
            secret = await self._api.ask("GET", f"{secrets}/{name}")
            stored = msgspec.json.decode(base64.b64decode((secret.get("data") or {}).get(STATE_KEY, "")), type=Authority)
        except KubernetesError as error:
            if error.status != 404:
                raise
            secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}
        overlap_s = config.certificate_lifetime + 2 * self._poll_s
        # A deleted Secret is restored from memory: a new CA would split the mesh.
        known = stored or self._authority
        try:
            external = await self._external_ca() if config.ca_secret else None
        except ValueError as error:
            if known is None:
                raise
            self._log.warning("certificate authority not refreshed", error=str(error))
            return known
        authority = advance(known, time(), config.ca_generation, config.ca_lifetime, overlap_s, external)
        if authority != stored:
            files = {STATE_KEY: msgspec.json.encode(authority), "ca.crt": authority.bundle().encode()}
            secret["data"] = {key: base64.b64encode(content).decode() for key, content in files.items()}
            method, path = ("POST", secrets) if stored is None else ("PUT", f"{secrets}/{name}")
            await self._api.ask(method, path, secret)
        return authority

    async def _external_ca(self) -> Root:
        """Raises ValueError."""
        namespace, _, name = self._config.ca_secret.partition("/")
        try:
            data = (await self._api.ask("GET", f"/api/v1/namespaces/{namespace}/secrets/{name}")).get("data") or {}
            chain, key, anchors = (base64.b64decode(data.get(file, "")) for file in ("tls.crt", "tls.key", "ca.crt"))
            return external_root(chain, key, anchors, time())
        except (KubernetesError, ValueError) as error:
            raise ValueError(f"the CA in {self._config.ca_secret}: {error}") from None

    def _certify_server(self, authority: Authority) -> None:
        """The oldest root signs, because agents that have not renewed yet know no other."""
        key, request = new_request()
        root = authority.roots[0]
        certificate = sign(root, request, ISSUER_NAME, time(), root.expires - root.created)
        with _memory_file() as file:  # ssl loads keys only from files, and the image is read-only
            file.write(certificate.encode() + key)
            load_certificate(self._context, f"/proc/self/fd/{file.fileno()}")

    async def _handle(self, request: web.Request) -> web.Response:
        signing_request = await request.read()
        if self._reviews.locked():
            return self._failure(request, 429, "too many requests")
        life_s = self._config.certificate_lifetime
        try:
            identity = await self._identify(request.headers.get("Authorization", ""))
            authority, now = self.authority, time()
            root = authority.signer(now)
            if root.expires <= now:
                return self._failure(request, 503, "the CA has expired")
            certificate = sign(root, signing_request, identity, now, life_s)
        except KubernetesError as error:
            return self._failure(request, 503, f"cannot review the token: {error}")
        except PermissionError as error:
            return self._failure(request, 401, str(error))
        except ValueError as error:
            return self._failure(request, 400, str(error))
        self.requests["issued"] += 1
        self._log.info("certificate issued", identity=identity, client=request.remote)
        issued = IssuedCertificate(certificate, authority.bundle(), renewal_delay_s(root, now, life_s))
        return web.json_response(body=msgspec.json.encode(issued))

    async def _identify(self, authorization: str) -> str:
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != "bearer" or not token:
            raise PermissionError("expected a bearer token")
        review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token, "audiences": [TOKEN_AUDIENCE]}}
        async with self._reviews:
            status = (await self._api.ask("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review)).get("status") or {}
        account = _ACCOUNT.fullmatch((status.get("user") or {}).get("username", ""))
        if not status.get("authenticated") or TOKEN_AUDIENCE not in (status.get("audiences") or ()) or account is None:
            raise PermissionError(f"expected a valid ServiceAccount token for the audience {TOKEN_AUDIENCE}")
        return f"spiffe://{self._config.trust_domain}/ns/{account[1]}/sa/{account[2]}"

    def _failure(self, request: web.Request, status: int, reason: str) -> web.Response:
        self.requests["refused" if status in (400, 401) else "unavailable"] += 1
        self._log.warning("certificate not issued", client=request.remote, reason=reason)
        return web.json_response({"error": reason}, status=status)
