"""Reports the running version and whether the data path is compiled or interpreted."""

import platform

from agent import __version__, native
from agent.runtime import timer_wheel


def build() -> str:
    """Return ``compiled`` if mypyc built the hot modules, otherwise ``interpreted``."""
    return "interpreted" if timer_wheel.__file__.endswith(".py") else "compiled"


def has_native_module() -> bool:
    return native.load() is not None


def native_parts() -> list[str]:
    """The parts of the native module that work with this Python. Loads OpenSSL and libnghttp2 to find out."""
    if not has_native_module():
        return []
    from agent.proxy.http2.engine import Engine, PortableEngine
    from agent.runtime.tls.native_records import is_usable

    parts = {"sockets": True, "TLS": is_usable(), "HTTP/2": Engine is not PortableEngine}
    return [name for name, works in parts.items() if works]


def describe() -> str:
    """Return a one-line summary of the version, build and Python version."""
    return f"pilotfish {__version__} ({build()}, Python {platform.python_version()})"
