"""TLS contexts that follow their files. New connections use the new certificates, and open ones are unaffected.

No context restricts the key exchange groups, so OpenSSL 3.5 and later negotiate the hybrid post-quantum X25519MLKEM768.
"""

import ssl
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from agent.proxy.routing.config import UpstreamTls
from agent.runtime.tls.cert_reload import ReloadingFiles
from agent.runtime.tls.mutual import MutualTls, TlsFiles
from agent.runtime.trust import client_context, server_context

MESH_ALPN: Final = "pilotfish-mtls"
"""Distinguishes a sidecar's handshake from an application's own TLS on the same port."""
MUX_ALPN: Final = "pilotfish-mux/1"
"""Offered together with `MESH_ALPN`, which a sidecar that cannot multiplex selects."""
HTTP_ALPN: Final = ("h2", "http/1.1")
_HYBRID_KEY_SHARE: Final = bytes.fromhex("11ec 04c0")
"""The group X25519MLKEM768, and the length of a client's key share."""


@cache
def offers_post_quantum() -> bool:
    """Inspects a real ClientHello, because openssl.cnf can disable the group and Python cannot list groups."""
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="pilotfish").do_handshake()
    return _HYBRID_KEY_SHARE in outgoing.read()


def _configure(context: ssl.SSLContext, alpn: tuple[str, ...]) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    if alpn:
        context.set_alpn_protocols(alpn)
    return context


class ClientTls(ReloadingFiles):
    """Originates TLS to an upstream. `alpn` is a comma-separated list."""

    def __init__(self, config: UpstreamTls, alpn: str) -> None:
        self._config = config
        self._alpn = tuple(alpn.split(",")) if alpn else ()
        super().__init__(config.certificate, config.key, config.authorities)

    def read(self) -> None:
        config = self._config
        context = client_context(config.authorities, config.certificate, config.key)
        self.context = _configure(context, self._alpn)


class ServerTls(ReloadingFiles):
    """Terminates TLS. With `authorities`, clients must present a certificate."""

    watch_interval_s = 1.0

    def __init__(self, files: TlsFiles, alpn: tuple[str, ...]) -> None:
        self._files = files
        self._alpn = alpn
        super().__init__(files.certificate, files.key, files.authorities)

    def read(self) -> None:
        context = server_context(self._files.certificate, self._files.key, self._files.authorities)
        self.context = _configure(context, self._alpn)


class WorkloadTls(MutualTls):
    """The workload's X509-SVID, for both ends of sidecar mTLS."""

    watch_interval_s = 1.0

    def offering(self, multiplexed: bool) -> ssl.SSLContext:
        """The client context, for a connection that is created at once, because that copies the ALPN list."""
        context = self.client_context()
        context.set_alpn_protocols([MUX_ALPN, MESH_ALPN] if multiplexed else [MESH_ALPN])
        return context

    def read(self) -> None:
        from cryptography import x509

        try:
            leaf = x509.load_pem_x509_certificate(Path(self.files.certificate).read_bytes())
            names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            identity = self.check({"subjectAltName": [("URI", uri) for uri in names.get_values_for_type(x509.UniformResourceIdentifier)]})
        except (ValueError, x509.ExtensionNotFound, ssl.SSLError) as error:
            raise OSError(f"{self.files.certificate}: expected a PEM certificate with one SPIFFE ID in {self.trust_domain}") from error
        super().read()
        self.server_context().set_alpn_protocols([MUX_ALPN, MESH_ALPN, *HTTP_ALPN])
        self.refusal_context = _configure(server_context(self.files.certificate, self.files.key), ("postgresql",))
        """Accepts any client, only to tell it that its PostgreSQL server is unreachable."""
        self.identity = identity
        self.expires = leaf.not_valid_after_utc.timestamp()
        self.lifetime_s = self.expires - leaf.not_valid_before_utc.timestamp()
