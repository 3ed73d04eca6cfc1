"""Loads certificates and CAs into TLS contexts.

A client context's errors explain how to fix a certificate that Python 3.13's strict verification rejects.
"""

import ssl
from pathlib import Path
from typing import Final

_FIXES: Final = {  # by OpenSSL's X509_V_ERR code
    85: "reissue the certificate with the extension authorityKeyIdentifier=keyid",
    86: "reissue the CA with `openssl req -x509 -addext subjectKeyIdentifier=hash`",
    89: "reissue the CA with `openssl req -x509 -addext basicConstraints=critical,CA:TRUE`",
    92: "reissue the CA with `openssl req -x509 -addext keyUsage=critical,keyCertSign,cRLSign`",
}


def client_context(authorities: str | Path | None, certificate: str | Path | None = None, key: str | Path | None = None) -> ssl.SSLContext:
    """Python's default context for a CA file, or for the system's CAs, with an optional client certificate. Raises OSError."""
    context = with_explanations(trust_intermediates(ssl.create_default_context(cafile=authorities or None)))
    if certificate:
        load_certificate(context, certificate, key)
    return context


def server_context(certificate: str | Path, key: str | Path | None, authorities: str | Path | None = None) -> ssl.SSLContext:
    """A server's context. With `authorities`, clients must present a certificate. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_certificate(context, certificate, key)
    if authorities:
        require_certificate(context, authorities)
    return context


def load_certificate(context: ssl.SSLContext, certificate: str | Path, key: str | Path | None = None) -> None:
    """Load a PEM chain and its key, which may be in the same file. Raises OSError, also for an encrypted key."""
    context.load_cert_chain(certificate, key or None, password="")  # a passphrase prompt would block the event loop


def require_certificate(context: ssl.SSLContext, authorities: str | Path) -> None:
    """Accept only peers with a certificate from one of the CAs in a file. Raises OSError."""
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(authorities)
    trust_intermediates(context)


def require_server_id(context: ssl.SSLContext, spiffe_id: str) -> None:
    """Make a client context's blocking sockets refuse any other server, before they send a request."""

    class CheckingSocket(_ExplainingSocket):
        def do_handshake(self, block: bool = False) -> None:
            super().do_handshake(block)
            names = (self.getpeercert() or {}).get("subjectAltName", ())
            found = [name[1] for name in names if name[0] == "URI"]
            if found != [spiffe_id]:
                raise ssl.SSLError(ssl.SSL_ERROR_SSL, f"the server's identity: found {found}, expected {spiffe_id}")

    context.sslsocket_class = CheckingSocket


def trust_intermediates(context: ssl.SSLContext) -> ssl.SSLContext:
    """Let a chain end at any trusted CA, as Python 3.13, Go and Envoy do. OpenSSL otherwise also needs the self-signed root."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def with_explanations(context: ssl.SSLContext) -> ssl.SSLContext:
    context.sslobject_class = _ExplainingObject
    context.sslsocket_class = _ExplainingSocket
    return context


def _explain(error: ssl.SSLCertVerificationError) -> None:
    if fix := _FIXES.get(error.verify_code):
        error.strerror = f"[SSL: {error.reason}] certificate verify failed: {error.verify_message}; for Python 3.13+, {fix}"
        error.args = (error.errno, error.strerror)


class _ExplainingObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except ssl.SSLCertVerificationError as error:
            _explain(error)
            raise


class _ExplainingSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        try:
            super().do_handshake(block)
        except ssl.SSLCertVerificationError as error:
            _explain(error)
            raise
