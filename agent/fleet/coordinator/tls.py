"""TLS for the coordinator API, with certificate reloading and optional client certificates."""

import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from agent.fleet.coordinator.config import CoordinatorTls
from agent.runtime.tls.cert_reload import ReloadingFiles
from agent.runtime.tls.mutual import MutualTls
from agent.runtime.trust import client_context, server_context


class ApiTls(ReloadingFiles):
    """Raises OSError (including ssl.SSLError) if the files cannot be read."""

    def __init__(self, config: CoordinatorTls) -> None:
        self._config = config
        super().__init__(config.certificate, config.key, config.authorities)
        self.listener = self._make_server()
        """The listener's context. Each handshake switches to the most recently loaded certificate."""
        self.listener.sni_callback = self._switch

    def client(self) -> ssl.SSLContext:
        """Return the context for calls to other replicas."""
        return self._client

    def _switch(self, stream: Any, name: str | None, context: ssl.SSLContext) -> None:
        """Called in every handshake, with or without SNI."""
        stream.context = self._server

    def read(self) -> None:
        self._server, self._client = self._make_server(), self._make_client()

    def _make_server(self) -> ssl.SSLContext:
        context = server_context(self._config.certificate, self._config.key, self._config.authorities)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.num_tickets = 0  # a resumed session would skip verification against the current CAs
        if self._config.authorities:
            context.verify_mode = ssl.CERT_OPTIONAL  # a client without a certificate may have a token
        return context

    def _make_client(self) -> ssl.SSLContext:
        context = client_context(self._config.authorities, self._config.certificate, self._config.key)
        if self._config.authorities:
            context.check_hostname = False  # SPIFFE certificates name no hosts; replica addresses come from the store
        return context


class WorkloadApiTls:
    """Presents the current workload certificate, and asks clients for none. Handshakes fail until the issuer has sent one."""

    def __init__(self, workload: Callable[[], MutualTls | None]) -> None:
        self._workload = workload
        self._mutual: ssl.SSLContext | None = None  # changes with each renewal
        self.listener = self._server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.listener.minimum_version = ssl.TLSVersion.TLSv1_3
        self.listener.num_tickets = 0
        self.listener.sni_callback = self._switch

    def _switch(self, stream: Any, name: str | None, context: ssl.SSLContext) -> None:
        workload = self._workload()
        if workload is not None and workload.server_context() is not self._mutual:
            # The workload's own context offers HTTP/2, which the API does not speak.
            with suppress(OSError):  # its files are being replaced
                self._server = server_context(workload.files.certificate, workload.files.key)
                self._mutual = workload.server_context()
        stream.context = self._server
