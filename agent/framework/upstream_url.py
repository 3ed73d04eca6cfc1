"""Validates the base URL of a server that the agent calls through its own proxy."""

import re
from fnmatch import fnmatch
from typing import Final

from agent.framework.config import Settings

_URL: Final = re.compile(r"http://(?P<authority>(?P<host>[\w.-]+)(:\d{1,5})?)(/[!-~]*)?", re.ASCII)


def is_routed(settings: Settings, upstream: str) -> bool:
    """Whether it is an http:// URL that a service may match."""
    url = _URL.fullmatch(upstream)
    if url is None:
        return False
    may_get_services = bool(settings.discovery.server) or settings.control is not None
    if may_get_services or settings.egress.unmatched == "pass":
        return True
    patterns = [host.lower() for service in settings.services.values() for host in service.hosts]
    return any(fnmatch(name.lower(), pattern) for name in (url["authority"], url["host"]) for pattern in patterns)
