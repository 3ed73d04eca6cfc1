"""Find the local agent. In order of precedence: the argument, the environment, the default Unix socket, the default port."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

API_VARIABLE: Final = "PILOTFISH_API"
ADMIN_VARIABLE: Final = "PILOTFISH_ADMIN"
API_SOCKET: Final = "/run/pilotfish/api.sock"
ADMIN_SOCKET: Final = "/run/pilotfish/admin.sock"
API_DEFAULT: Final = "127.0.0.1:15030"
ADMIN_DEFAULT: Final = "127.0.0.1:15020"
_API_HINT: Final = "an agent listens there only if its configuration has a section such as `documents:`, `consensus:` or `objects:`"


@dataclass(frozen=True, slots=True)
class Address:
    """`base` is the URL prefix, `socket` the Unix socket path if any, and `source` the address's origin for error messages."""

    base: str
    socket: str | None
    source: str
    hint: str = ""
    """What to check if nothing listens at the address."""

    @property
    def authority(self) -> str:
        return self.base.partition("://")[2]

    @property
    def host_and_port(self) -> tuple[str, int]:
        """Only for an address without `socket`."""
        host, _, port = self.authority.rpartition(":")
        return host.strip("[]"), int(port)

    def __str__(self) -> str:
        return f"unix:{self.socket}" if self.socket else self.base


def find_api(given: str | None = None, environ: Mapping[str, str] | None = None) -> Address:
    """Return the address of the application API (keys, locks, objects). Raises ValueError if it is malformed."""
    found = _find(given, API_VARIABLE, API_SOCKET, API_DEFAULT, os.environ if environ is None else environ)
    return replace(found, hint=_API_HINT) if found.base == f"http://{API_DEFAULT}" else found


def find_admin(given: str | None = None, environ: Mapping[str, str] | None = None) -> Address:
    """Return the address of the admin API (cache, status, cluster). Raises ValueError if it is malformed."""
    return _find(given, ADMIN_VARIABLE, ADMIN_SOCKET, ADMIN_DEFAULT, os.environ if environ is None else environ)


def _find(given: str | None, variable: str, socket: str, default: str, environ: Mapping[str, str]) -> Address:
    if given:
        return _parse(given, "the argument")
    if environ.get(variable):
        return _parse(environ[variable], f"${variable}")
    if Path(socket).is_socket():
        return Address("http://localhost", socket, "the default socket")
    return Address(f"http://{default}", None, f"the default, as ${variable} is not set")


def _parse(text: str, source: str) -> Address:
    if text.startswith("unix:"):
        path = text[5:].removeprefix("//")
        if not path.startswith("/"):
            raise ValueError(f"{source}: found {text!r}, expected unix:/path")
        return Address("http://localhost", path, source)
    scheme = "https://" if text.startswith("https://") else "http://"
    rest = text.removeprefix(scheme).rstrip("/")
    host, _, port = rest.rpartition(":")
    if "/" in rest or not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"{source}: found {text!r}, expected host:port, http://host:port or unix:/path")
    return Address(scheme + rest, None, source)
