"""mTLS between agents, which are identified by the SPIFFE ID in their certificate (SPIFFE X509-SVID, sections 2 to 5).

SPIRE and cert-manager issue short-lived certificates, so the files are polled and each new stream uses the current ones. Listeners
and open streams are unaffected.
"""

import re
import ssl
from typing import Any, Final

from msgspec import Struct

from agent.runtime.tls.cert_reload import ReloadingFiles
from agent.runtime.trust import load_certificate, require_certificate

ID: Final = re.compile(r"spiffe://([a-z0-9._-]{1,255})((?:/[A-Za-z0-9._-]+)*)")
ID_BYTES_MAX: Final = 2048


class TlsFiles(Struct, frozen=True):
    """Paths of the PEM certificate chain, private key and trusted CAs."""

    certificate: str
    key: str
    authorities: str


def spiffe_id(certificate: Any) -> tuple[str, str]:
    """Return the trust domain and path from the single URI SAN of a `getpeercert` result. Raises ssl.SSLError."""
    names = (certificate or {}).get("subjectAltName", ())
    uris = [value for kind, value in names if kind == "URI"]
    if len(uris) != 1:
        raise ssl.SSLError(f"the peer's certificate has {len(uris)} URI names, one expected")
    match = ID.fullmatch(uris[0])
    if match is None or len(uris[0]) > ID_BYTES_MAX or {".", ".."} & set(match[2].split("/")):
        raise ssl.SSLError(f"the peer's URI name is not a SPIFFE ID: {uris[0][:200]!r}")
    return match[1], match[2]


class MutualTls(ReloadingFiles):
    """Client and server mTLS contexts. `paths` lists the allowed SPIFFE paths or prefixes; empty allows the whole trust domain.

    Raises OSError or ssl.SSLError if the files are unreadable.
    """

    def __init__(self, files: TlsFiles, trust_domain: str, paths: tuple[str, ...] = ()) -> None:
        self.files = files
        self.trust_domain = trust_domain
        self.paths = paths
        super().__init__(files.certificate, files.key, files.authorities)

    def server_context(self) -> ssl.SSLContext:
        """Return the context for the next incoming stream."""
        return self._server

    def client_context(self) -> ssl.SSLContext:
        """Return the context for the next outgoing stream."""
        return self._client

    def check(self, certificate: Any) -> str:
        """Return the peer's SPIFFE ID. Raises ssl.SSLError if it is not allowed."""
        domain, path = spiffe_id(certificate)
        if domain != self.trust_domain:
            raise ssl.SSLError(f"the peer belongs to the trust domain {domain!r}, expected {self.trust_domain!r}")
        if self.paths and not any(path == allowed or path.startswith(allowed.rstrip("/") + "/") for allowed in self.paths):
            raise ssl.SSLError(f"the peer is {path!r}, which is not allowed")
        return f"spiffe://{domain}{path}"

    def read(self) -> None:
        contexts = []
        for protocol in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT):
            context = ssl.SSLContext(protocol)
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.check_hostname = False  # `check` verifies the URI SAN instead
            require_certificate(context, self.files.authorities)
            load_certificate(context, self.files.certificate, self.files.key)
            contexts.append(context)
        contexts[0].num_tickets = 0  # session resumption would bypass the current CAs
        self._server, self._client = contexts
