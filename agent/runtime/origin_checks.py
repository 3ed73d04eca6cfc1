"""Rejects cross-site browser requests to the admin and coordinator ports."""

from collections.abc import Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit


def known_name(host: str, arrived_at: str, names: tuple[str, ...] = ()) -> bool:
    """Return whether this Host is acceptable for a request that arrived at this local address.

    On loopback, only loopback names, `names` and IP addresses are accepted, which prevents DNS rebinding through an operator's browser.
    Other interfaces accept any Host, because their names are unknown.
    """
    if not _loopback(arrived_at):
        return True
    try:
        name = (urlsplit(f"//{host}").hostname or "").rstrip(".")
    except ValueError:
        return False
    return name == "localhost" or name.endswith(".localhost") or _address(name) or name in names


def foreign_site(method: str, host: str, headers: Mapping[str, str]) -> str:
    """Return the origin of a cross-site request with side effects, or an empty string.

    GET and HEAD are allowed, because the page cannot read their responses.
    """
    if method in ("GET", "HEAD"):
        return ""
    origin = headers.get("Origin")
    foreign = headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin")
    return (origin or "unnamed") if foreign or (origin is not None and urlsplit(origin).netloc != host) else ""


def _loopback(text: str) -> bool:
    try:
        return ip_address(text).is_loopback
    except ValueError:
        return False


def _address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
