"""Obtains and renews the workload certificate from the issuer. While the issuer is down, the last certificate stays in use."""

import asyncio
import ssl
from contextlib import suppress
from pathlib import Path
from random import uniform
from typing import Final

import aiohttp
import msgspec

from agent.core.backoff import Backoff
from agent.core.identity.config import IssuerClientConfig
from agent.fleet.identity.authority import CERTIFICATES_PATH, ISSUER_NAME, IssuedCertificate, new_request, shares_root
from agent.proxy.tls_contexts import WorkloadTls
from agent.proxy.upstream.dialer import Connector
from agent.runtime import atomic_file
from agent.runtime.http_client import client_session
from agent.runtime.tls.mutual import TlsFiles
from agent.runtime.trust import trust_intermediates

RETRY_MIN_S: Final = 0.25
RETRY_MAX_S: Final = 15.0
TIMEOUT_S: Final = 15.0
FAILURES: Final = (OSError, ValueError, aiohttp.ClientError, msgspec.DecodeError)


class Renewal:
    """Keeps `Connector.workload` current."""

    def __init__(self, config: IssuerClientConfig, trust_domain: str, connector: Connector) -> None:
        self._config = config
        self._trust_domain = trust_domain
        self._connector = connector
        self._pair = Path(config.directory, "svid.pem")  # one file, so that certificate and key change together
        self._bundle = Path(config.directory, "bundle.pem")
        self._superseded = Path(config.directory, "superseded.pem")  # the configured bundle when the issuer last sent one
        self.reloads = 0
        self.reload_failures = 0
        self.error = ""
        with suppress(OSError):  # first start
            if not self._is_from_another_ca():
                connector.workload = self._load()

    async def run(self) -> None:
        log = self._connector.log
        backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S)
        while True:
            try:
                issued, workload = await self.obtain()
            except FAILURES as error:
                self.reload_failures += 1
                self.error = str(error) or type(error).__name__
                log.warning("certificate renewal failed", issuer=self._config.url, error=self.error)
                wait_s = backoff.next_s()
            else:
                self.reloads += 1
                self.error = ""
                log.info("certificate issued", identity=workload.identity, expires=workload.expires)
                wait_s = issued.renew_after_s
                backoff.reset()
            await asyncio.sleep(wait_s * uniform(0.7, 1.0))

    async def obtain(self) -> tuple[IssuedCertificate, WorkloadTls]:
        """Request one certificate, and put it to use. Raises one of `FAILURES`."""
        key, request = new_request()
        issued = await self._request(request)
        workload = self._connector.workload = await asyncio.to_thread(self._store, key, issued)
        return issued, workload

    async def _request(self, request: bytes) -> IssuedCertificate:
        token, context = await asyncio.to_thread(self._credentials)
        url = self._config.url.rstrip("/") + CERTIFICATES_PATH
        async with (
            client_session(aiohttp.ClientTimeout(TIMEOUT_S), headers={"Authorization": f"Bearer {token}"}) as session,
            session.post(url, data=request, ssl=context, server_hostname=ISSUER_NAME, allow_redirects=False) as response,
        ):
            body = await response.read()
        if response.status != 200:
            raise OSError(f"the issuer responded {response.status}: {body[:300].decode(errors='replace')}")
        return msgspec.json.decode(body, type=IssuedCertificate)

    def _credentials(self) -> tuple[str, ssl.SSLContext]:
        return Path(self._config.token_file).read_text().strip(), self.issuer_context()

    def issuer_context(self) -> ssl.SSLContext:
        context = trust_intermediates(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        stored, superseded = self._stored_bundles()
        configured = self._configured_bundle()
        if self._is_from_another_ca():
            stored = ""
        context.load_verify_locations(cadata=stored if stored and configured == superseded else f"{stored}\n{configured}")
        return context

    def _stored_bundles(self) -> list[str]:
        return [path.read_text() if path.exists() else "" for path in (self._bundle, self._superseded)]

    def _is_from_another_ca(self) -> bool:
        """A volume can outlive its pod. If the new pod comes with none of the stored roots, they were retired, or their key has leaked."""
        stored, superseded = self._stored_bundles()
        configured = self._configured_bundle()
        return superseded not in ("", configured) and not shares_root(stored, configured)

    def _configured_bundle(self) -> str:
        config = self._config
        return Path(config.trust_bundle_file).read_text() if config.trust_bundle_file else config.trust_bundle

    def _store(self, key: bytes, issued: IssuedCertificate) -> WorkloadTls:
        self._pair.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        atomic_file.write(self._bundle, issued.trust_bundle.encode())
        atomic_file.write(self._superseded, self._configured_bundle().encode())
        atomic_file.write(self._pair, issued.certificate.encode() + key)
        return self._load()

    def _load(self) -> WorkloadTls:
        return WorkloadTls(TlsFiles(str(self._pair), str(self._pair), str(self._bundle)), self._trust_domain)
