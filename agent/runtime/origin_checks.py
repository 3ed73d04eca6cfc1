"""Rejects cross-site browser requests to the admin and coordinator ports."""

from collections.abc import Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit


def known_name(host: str, arrived_at: str, names: tuple[str, ...] = ()) -> bool:
    """Whether a request with this Host, which arrived at this address of ours, was meant for us. On loopback, only loopback's names (and
    `names`) and addresses are: a name that somebody lets resolve to 127.0.0.1 (DNS rebinding) would make an operator's browser take us for
    that site. Other interfaces have names that are not known here."""
    if not _loopback(arrived_at):
        return True
    try:
        name = (urlsplit(f"//{host}").hostname or "").rstrip(".")
    except ValueError:
        return False
    return name == "localhost" or name.endswith(".localhost") or _address(name) or name in names


def foreign_site(method: str, host: str, headers: Mapping[str, str]) -> str:
    """The other site whose page makes this request, or nothing. It must not make us do things; answers it cannot read anyway."""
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
