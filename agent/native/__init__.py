"""The optional C module that moves the data path's bytes. Each of its parts has a Python equivalent, which runs without it.

- Sockets (`proxy/batched_socket.py`) reads all busy sockets in one batch, and sends the batch's small writes at its end. Its equivalent
  is uvloop.
- TLS (`runtime/tls/transport.py`) lets OpenSSL read and write bytes objects directly, without the copies of `ssl.MemoryBIO`.
- HTTP/2 (`proxy/http2/engine.py`) reports a read's DATA frames as one event for each stream, and copies a body only once. Its equivalent
  is the ngh2 binding.

The module calls the OpenSSL that Python has loaded, so an update of the system's OpenSSL applies to both.

Three pieces of code rely on private internals: `native/tls.c`, `proxy/http2/whitespace.py` and `runtime/deferred_roots.py`. Each
is checked at start-up, and left out if the check fails.
"""

import os
from importlib import import_module
from typing import Any


def load() -> Any:
    """The module, or None if it was not built or `PILOTFISH_NATIVE` is ``0``."""
    if os.environ.get("PILOTFISH_NATIVE") == "0":
        return None
    try:
        return import_module("agent.native._native")
    except ImportError:
        return None
