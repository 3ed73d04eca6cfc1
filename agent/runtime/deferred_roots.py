"""Postpones the loading of the system's CAs. aiohttp loads them twice on import, which most agents never need."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

_CONNECTING_METHODS: Final = ("wrap_bio", "wrap_socket")
_load_roots: Final = ssl.SSLContext.set_default_verify_paths


@contextmanager
def deferred_roots() -> Iterator[None]:
    """TLS contexts that are created inside load the system's CAs just before their first connection."""
    ssl.SSLContext.set_default_verify_paths = _defer  # type: ignore[method-assign,assignment]
    try:
        yield
    finally:
        del ssl.SSLContext.set_default_verify_paths  # the inherited method applies again


def _defer(context: ssl.SSLContext) -> None:
    for name in _CONNECTING_METHODS:
        setattr(context, name, partial(_connect_first, context, name))


def _connect_first(context: ssl.SSLContext, method: str, *args: Any, **kwargs: Any) -> Any:
    _load_roots(context)
    for name in _CONNECTING_METHODS:
        vars(context).pop(name, None)
    return getattr(context, method)(*args, **kwargs)
