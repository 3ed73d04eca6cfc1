"""TLS client contexts whose errors explain how to fix a certificate that Python 3.13's strict verification rejects."""

import ssl
from pathlib import Path
from typing import Final

_FIXES: Final = {  # by OpenSSL's X509_V_ERR code
    85: "reissue the certificate with the extension authorityKeyIdentifier=keyid",
    86: "reissue the CA with `openssl req -x509 -addext subjectKeyIdentifier=hash`",
    89: "reissue the CA with `openssl req -x509 -addext basicConstraints=critical,CA:TRUE`",
    92: "reissue the CA with `openssl req -x509 -addext keyUsage=critical,keyCertSign,cRLSign`",
}


def client_context(authorities: str | Path | None) -> ssl.SSLContext:
    """Python's default context for a CA file, or for the system's CAs. Raises OSError."""
    return with_explanations(trust_intermediates(ssl.create_default_context(cafile=authorities or None)))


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
