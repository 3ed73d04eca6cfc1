"""Checks what hooks return, and converts it for the data path.

This module stays interpreted: compiled code would refuse a list where a tuple is declared, or a float for an integer.
Each function raises ValueError or TypeError for an invalid result.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final

from agent.core.http.fields import Field, make_field
from agent.hooks import REQUEST_RESERVED, RESPONSE_RESERVED, Answer, Headers, RequestChanges, ResponseChanges, ResponseFilter, header_pairs
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.http.spellings import Spellings
from agent.proxy.plugins.changes import CheckedAnswer, RequestEdit

_REQUEST_RESERVED: Final = frozenset(name.encode("ascii") for name in REQUEST_RESERVED)
_RESPONSE_RESERVED: Final = frozenset(name.encode("ascii") for name in RESPONSE_RESERVED)
_FRAMING: Final = frozenset({b"host", b"connection", b"proxy-connection", b"content-length", b"transfer-encoding", b"upgrade", b"te"})


def request_fields(headers: Headers) -> list[Field]:
    return _fields(headers, _REQUEST_RESERVED)


def response_fields(headers: Headers) -> list[Field]:
    return _fields(headers, _RESPONSE_RESERVED)


def _fields(headers: Headers, reserved: frozenset[bytes]) -> list[Field]:
    found = []
    for name, value in header_pairs(headers):
        field = make_field(name.encode("latin-1"), value.encode("latin-1"))
        if field.name in reserved:
            raise ValueError(f"header {name} can only be set by the agent")
        found.append(field)
    return found


def _names(headers: Iterable[str]) -> frozenset[bytes]:
    """Normalize header names. A bare string is refused, because it would be iterated by character."""
    if isinstance(headers, str):
        raise TypeError(f"remove_headers: found {headers!r:.80}, expected a tuple such as ({headers!r:.80},)")
    return frozenset([name.lower().encode("latin-1") for name in headers])


@lru_cache(maxsize=256)
def _shared(names: frozenset[bytes]) -> frozenset[bytes]:
    """Thousands of remembered results name the same headers."""
    return names


def checked_owned_headers(result: Any) -> Spellings | None:
    names = _names(result)
    return Spellings(names) if names else None


def checked_request_result(result: object) -> RequestEdit | CheckedAnswer | None:
    if result is None:
        return None
    if isinstance(result, RequestChanges):
        return _request_edit(result)
    if isinstance(result, Answer):
        return _answer(result)
    raise TypeError(f"returned {type(result).__name__}, expected Answer, RequestChanges or None")


def checked_later_result(result: object) -> RequestEdit | CheckedAnswer | None:
    """For `on_reroute` and `on_rewrite`."""
    if isinstance(result, RequestChanges) and _is_for_on_request(result):
        raise ValueError("only on_request can choose a service, or copy, check, replace or filter a body")
    return checked_request_result(result)


def _is_for_on_request(changes: RequestChanges) -> bool:
    for_bodies = (changes.body, changes.body_check, changes.response_filter)
    return bool(changes.service) or changes.copy_body_bytes >= 0 or any(value is not None for value in for_bodies)


def checked_body_verdict(result: object) -> CheckedAnswer:
    if not isinstance(result, Answer):
        raise TypeError(f"returned {type(result).__name__}, expected Answer or None")
    return _answer(result)


def _answer(answer: Answer) -> CheckedAnswer:
    status, body = answer.status, answer.body
    if not isinstance(status, int) or not 200 <= status <= 599:
        raise ValueError(f"answered with status {status!r}, expected 200 to 599")
    if not isinstance(body, bytes):
        raise TypeError(f"answered with a body of type {type(body).__name__}, expected bytes")
    fields = [(field.line.partition(b":")[0], field.value) for field in response_fields(answer.headers)]
    return CheckedAnswer(int(status), fields, body, str(answer.reason))


def _request_edit(changes: RequestChanges) -> RequestEdit:
    edit = RequestEdit()
    _add_headers(edit, changes)
    if changes.service:
        edit.service = changes.service
    if changes.cache_key:
        edit.cache_suffix = b"\x00" + changes.cache_key.encode("utf-8")
    edit.body_bytes_max = int(changes.body_bytes_max)
    edit.copy_body_bytes = int(changes.copy_body_bytes)
    edit.preflight_only = bool(changes.preflight_only)
    response_filter, body = changes.response_filter, changes.body
    if response_filter is not None and not (isinstance(response_filter, ResponseFilter) and type(response_filter.bytes_max) is int):
        raise TypeError(f"response_filter: found {response_filter!r:.80}, expected a ResponseFilter with an integer bytes_max")
    if body is not None and not isinstance(body, bytes):
        raise TypeError(f"body: found {type(body).__name__}, expected bytes")
    if changes.body_check is not None and not (callable(changes.body_check) and hasattr(changes.body_check, "__name__")):
        raise TypeError(f"body_check: found {changes.body_check!r:.80}, expected a function or method")
    edit.body_check = changes.body_check
    edit.response_filter = response_filter
    edit.body = body
    return edit


def _add_headers(edit: RequestEdit, changes: RequestChanges) -> None:
    edit.fields = edit.written = request_fields(changes.set_headers)
    if changes.remove_headers:
        edit.removed = _shared(_names(changes.remove_headers))
    if changes.client_headers:
        edit.client_fields = request_fields({name: value for name, value in changes.client_headers.items() if value is not None})
        edit.client_names = _shared(_names(changes.client_headers))
        edit.written = edit.client_fields + edit.fields
    if changes.general_headers:
        edit.general = request_fields(changes.general_headers)
    dropped = edit.removed | edit.client_names
    if reserved := dropped & _REQUEST_RESERVED & _FRAMING:
        raise ValueError(f"header {sorted(reserved)[0].decode()} can only be removed by the agent")
    edit.replaced = _shared(dropped.union([field.name for field in edit.fields]))


def checked_response_changes(result: object) -> HeaderEdits | None:
    if result is None:
        return None
    if not isinstance(result, ResponseChanges):
        raise TypeError(f"returned {type(result).__name__}, expected ResponseChanges or None")
    own = response_fields(result.set_headers)
    edits = HeaderEdits({}, {}, ())
    edits.set_fields = own + response_fields(result.add_headers)
    edits.dropped = _names(result.remove_headers).union([field.name for field in own])
    return edits if edits.set_fields or edits.dropped else None
