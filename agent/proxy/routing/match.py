"""Compiled route match conditions."""

import re
from typing import Any, Final

from agent.core.http.head import RequestHead
from agent.core.http.parameters import query_value
from agent.proxy.routing.config import Match
from agent.proxy.routing.path_patterns import covers_path, spellings


def host_matches(pattern: str, host: str, authority: str) -> bool:
    """``*``, ``*.suffix`` (at least one label before it) or exact; the port counts only where the pattern has one."""
    if pattern == "*":
        return True
    if pattern.startswith("*."):
        return host.endswith(pattern[1:]) and len(host) > len(pattern) - 1
    return pattern == host or pattern == authority


def host_of(authority: str) -> str:
    """Return the authority without its port or a fully qualified name's trailing dot."""
    if authority.startswith("["):
        return authority.partition("]")[0] + "]"
    return authority.partition(":")[0].removesuffix(".")


def shadows(earlier: Match, later: Match) -> bool:
    """Return whether the earlier match is sure to take every request of the later one."""
    if earlier == later:
        return True
    if earlier.regex or earlier.hosts or earlier.headers or earlier.query or earlier.query_regex:
        return False
    if earlier.methods and not (later.methods and set(later.methods) <= set(earlier.methods)):
        return False
    if earlier.path:
        return earlier.path == later.path
    path = later.path or later.prefix or "/"
    return path == earlier.prefix or path.startswith(earlier.prefix.removesuffix("/") + "/")


_ENCODED: Final = re.compile(rb"%([0-9A-Fa-f]{2})")
_UNRESERVED: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")


def plain_path(path: bytes) -> bytes:
    """Normalize a path (RFC 3986 section 6.2.2): decode unnecessary escapes, and remove dot segments and repeated slashes."""
    if (b"%" not in path and b"//" not in path and b"/." not in path) or not path.startswith(b"/"):
        return path
    path = _ENCODED.sub(_decoded, path)
    kept: list[bytes] = []
    for segment in path.split(b"/"):
        if segment == b"..":
            del kept[-1:]
        elif segment and segment != b".":
            kept.append(segment)
    return b"/" + b"/".join(kept) + (b"/" if kept and path.endswith((b"/", b"/.", b"/..")) else b"")


def _decoded(found: Any) -> bytes:
    octet = int(found[1], 16)
    return bytes((octet,)) if octet in _UNRESERVED else b"%%%02X" % octet


class Matcher:
    """All conditions of a `Match`; every one that is set must hold."""

    def __init__(self, config: Match) -> None:
        self.hosts = tuple(pattern.lower() for pattern in config.hosts)
        self.path = plain_path(config.path.encode("latin-1"))
        prefix = plain_path(config.prefix.encode("latin-1"))
        self.prefix = prefix
        self._prefix_slash = prefix if prefix.endswith(b"/") else prefix + b"/"
        self._regex: Any = re.compile(config.regex.encode("latin-1")) if config.regex else None
        self._lenient_regex: Any = re.compile(config.regex.encode("latin-1"), re.IGNORECASE) if config.regex else None
        self._written = config.path or config.prefix
        self._pattern = config.prefix.rstrip("/") + "/*" if config.prefix else config.path
        self._methods = frozenset(name.encode("latin-1") for method in config.methods for name in (method, method.upper()))
        self._query = [(name.encode(), value.encode()) for name, value in config.query.items()]
        self._query_patterns: list[tuple[bytes, Any]] = [
            (name.encode(), re.compile(text.encode("latin-1"))) for name, text in config.query_regex.items()
        ]
        self._headers: list[tuple[bytes, bytes, Any]] = []
        for name, value in config.headers.items():
            pattern = re.compile(value[1:].encode("latin-1")) if value.startswith("~") else None
            self._headers.append((name.lower().encode("latin-1"), value.encode("latin-1"), pattern))

    def failure(self, head: RequestHead, path: bytes) -> str:
        """Return why the request does not match, or an empty string if it does. `path` is its `plain_path`."""
        if self._methods and head.method not in self._methods:
            return f"method {head.method.decode('latin-1')} is not one of the route's"
        if self.path and path != self.path:
            return f"path is not {self.path.decode('latin-1')}"
        if self.prefix and path != self.prefix and not path.startswith(self._prefix_slash):
            return f"path does not begin with {self.prefix.decode('latin-1')}"
        if self._regex is not None and self._regex.fullmatch(path) is None:
            return f"path does not match {self._regex.pattern.decode('latin-1')}"
        return self._field_failure(head)

    def covers(self, head: RequestHead, path: bytes) -> bool:
        """Return whether an application may take the request, with that raw path, for one that matches."""
        is_like_get = head.method == b"HEAD" and b"GET" in self._methods
        if self._methods and head.method not in self._methods and not is_like_get:
            return False
        if self._pattern and not covers_path((self._pattern,), path.decode("latin-1")):
            return False
        if self._lenient_regex is not None:
            forms = [form.encode() for form in spellings(path.decode("latin-1"))]
            if not any(self._lenient_regex.fullmatch(form) or self._lenient_regex.fullmatch(form[:-1]) for form in forms):
                return False
        return not self._field_failure(head)

    def is_respelled_by(self, other: Match) -> bool:
        """Return whether another route names a spelling of this one's path, or HEAD for its GET, to tell the two apart."""
        if "HEAD" in other.methods and "GET" not in other.methods and self._methods and b"HEAD" not in self._methods:
            return True
        written = other.path or other.prefix
        return self._written != "" and written not in ("", self._written) and covers_path((self._written,), written)

    def _field_failure(self, head: RequestHead) -> str:
        if self.hosts:
            authority = head.authority.decode("latin-1")
            host = host_of(authority)
            if not any(host_matches(pattern, host, authority) for pattern in self.hosts):
                return f"host is not one of {', '.join(self.hosts)}"
        for name, value, pattern in self._headers:
            found = head.get(name)
            if found is None:
                return f"field {name.decode('latin-1')} is absent"
            if pattern is not None:
                if pattern.fullmatch(found) is None:
                    return f"field {name.decode('latin-1')} does not match"
            elif value != b"*" and found != value:
                return f"field {name.decode('latin-1')} is not {value.decode('latin-1')}"
        for name, value in self._query:
            if query_value(head.target, name) != value:
                return f"query parameter {name.decode()} is not {value.decode()}"
        for name, pattern in self._query_patterns:
            found = query_value(head.target, name)
            if found is None or pattern.fullmatch(found) is None:
                return f"query parameter {name.decode()} does not match"
        return ""
