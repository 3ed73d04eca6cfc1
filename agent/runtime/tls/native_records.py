"""Hands an established TLS connection to the native module (`agent/native/tls.c`)."""

import ssl
import sys
from typing import Any, Final

from agent import native


def records_class(module: Any) -> Any:
    """The module's `TlsRecords`, or None if this Python hides its OpenSSL."""
    extension = sys.modules["_ssl"]
    try:
        module.link_openssl(extension.__file__, extension._SSLSocket, ssl.SSLError)
    except (AttributeError, OSError):  # linked into the interpreter, or without exported symbols
        return None
    return module.TlsRecords


_NATIVE: Final = native.load()
TlsRecords: Any = _NATIVE and records_class(_NATIVE)


def take_over_records(connection: ssl.SSLObject) -> Any:
    """Returns the connection's `TlsRecords`, after which it no longer uses its memory buffers, or None."""
    if TlsRecords is None:
        return None
    try:
        return TlsRecords(vars(connection)["_sslobj"], connection.context)
    except OSError:  # the module does not recognize this Python's connections
        return None


def is_usable() -> bool:
    """Whether `take_over_records` works with this Python."""
    connection = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    return take_over_records(connection) is not None
