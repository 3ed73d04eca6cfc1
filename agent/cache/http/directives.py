"""Cache-Control (RFC 9111 section 5.2, RFC 5861, RFC 8246) and the fields targeted at caches (RFC 9213)."""

import re
from typing import Final

DELTA_MAX: Final = 2_147_483_648
"""Larger delta-seconds values are clamped to this (RFC 9111 section 1.2.2)."""

_DIRECTIVE: Final = re.compile(rb'([!#$%&\'*+\-.^_`|~0-9A-Za-z]++)(?:[ \t]*+=[ \t]*+("(?:[^"\\]|\\.)*+"|[^", \t;]*+))?+[ \t]*+(?=,|$)')
"""Possessive quantifiers prevent backtracking, so that 32 KiB of whitespace or commas cannot block the loop for seconds."""
_TARGETED: Final = re.compile(
    rb'[ \t]*([a-z*][a-z0-9_\-.*]*)(?:=("(?:[^"\\]|\\.)*"|\?[01]|-?[0-9.]+|[^",;\s]+))?(?:[ \t]*;[^,]*)?[ \t]*(?:,|$)'
)

ABSENT: Final = -1
INVALID: Final = -2
"""A malformed number. The safe interpretation is stale."""


class Directives:
    """A parsed Cache-Control value. Numbers are seconds, or `ABSENT`."""

    __slots__ = (
        "max_age",
        "max_stale",
        "min_fresh",
        "must_revalidate",
        "must_understand",
        "no_cache",
        "no_cache_fields",
        "no_store",
        "only_if_cached",
        "present",
        "private",
        "private_fields",
        "proxy_revalidate",
        "public",
        "s_maxage",
        "stale_if_error",
        "stale_while_revalidate",
    )

    def __init__(self) -> None:
        self.present = False
        self.no_store = False
        self.no_cache = False
        self.no_cache_fields: tuple[bytes, ...] = ()
        self.private = False
        self.private_fields: tuple[bytes, ...] = ()
        self.public = False
        self.must_revalidate = False
        self.proxy_revalidate = False
        self.must_understand = False
        self.only_if_cached = False
        self.max_age = ABSENT
        self.s_maxage = ABSENT
        self.stale_while_revalidate = ABSENT
        self.stale_if_error = ABSENT
        self.max_stale = ABSENT
        """Without a value: `DELTA_MAX`."""
        self.min_fresh = ABSENT


_MEMO_MAX: Final = 1024
_MEMO_BYTES_MAX: Final = 512
VALUE_BYTES_MAX: Final = 4096
"""Longer values are not parsed and are treated as no-store."""
_memo: Final[dict[bytes, Directives]] = {}
_targeted_memo: Final[dict[bytes, Directives | None]] = {}


def parse_cache_control(value: bytes) -> Directives:
    """Parse a Cache-Control value with all lines joined. Unknown directives are ignored."""
    known = _memo.get(value)
    if known is not None:
        return known
    directives = Directives()
    if len(value) > VALUE_BYTES_MAX:
        directives.present = directives.no_store = directives.no_cache = True
        return directives
    at = 0
    while at < len(value):
        while at < len(value) and value[at] in b" \t,":
            at += 1
        match = _DIRECTIVE.match(value, at)
        if match is None:
            comma = value.find(b",", at)
            member = value[at:] if comma < 0 else value[at:comma]
            # Honour private and no-store even in malformed members such as `max-age=60; private`.
            directives.private = directives.private or b"private" in member.lower()
            directives.no_store = directives.no_store or b"no-store" in member.lower()
            if comma < 0:
                break
            at = comma + 1
            continue
        at = match.end() + 1
        argument: bytes | None = match.group(2)
        _apply_directive(directives, match.group(1).lower(), argument)
    if len(value) <= _MEMO_BYTES_MAX:
        if len(_memo) >= _MEMO_MAX:
            _memo.clear()
        _memo[value] = directives
    return directives


def parse_targeted(value: bytes) -> Directives | None:
    """Parse CDN-Cache-Control, a structured field dictionary (RFC 9213 section 2.1, RFC 8941).

    Returns None if it is malformed, in which case the header is ignored.
    """
    if value in _targeted_memo:
        return _targeted_memo[value]
    if len(value) > VALUE_BYTES_MAX:
        return parse_cache_control(value)
    directives: Directives | None = Directives()
    at = 0
    while at < len(value) and directives is not None:
        match = _TARGETED.match(value, at)
        if match is None or match.end() == at:
            directives = None
            break
        argument: bytes | None = match.group(2)
        name = match.group(1)
        if argument == b"?0":
            at = match.end()
            continue
        if argument == b"?1":
            argument = None
        if argument is not None and name in _NUMBERS and not argument.lstrip(b"-").isdigit():
            # Ignore a directive whose value has the wrong type (RFC 9213 section 2.1).
            at = match.end()
            continue
        _apply_directive(directives, name, argument)
        at = match.end()
    if directives is not None and not directives.present:
        directives = None
    if len(value) <= _MEMO_BYTES_MAX:
        if len(_targeted_memo) >= _MEMO_MAX:
            _targeted_memo.clear()
        _targeted_memo[value] = directives
    return directives


_NUMBERS: Final = frozenset({b"max-age", b"s-maxage", b"stale-while-revalidate", b"stale-if-error"})


def _apply_directive(directives: Directives, name: bytes, argument: bytes | None) -> None:
    directives.present = True
    if name == b"max-age":
        directives.max_age = _stricter(directives.max_age, _seconds(argument))
    elif name == b"s-maxage":
        directives.s_maxage = _stricter(directives.s_maxage, _seconds(argument))
    elif name == b"stale-while-revalidate":
        directives.stale_while_revalidate = _seconds(argument)
    elif name == b"stale-if-error":
        directives.stale_if_error = _seconds(argument)
    elif name == b"max-stale":
        directives.max_stale = DELTA_MAX if not argument else _seconds(argument)
    elif name == b"min-fresh":
        directives.min_fresh = _seconds(argument)
    elif name == b"no-cache":
        if argument:
            directives.no_cache_fields += _names(argument)
        else:
            directives.no_cache = True
    elif name == b"private":
        if argument:
            directives.private_fields += _names(argument)
        else:
            directives.private = True
    else:
        _apply_flag(directives, name)


def _apply_flag(directives: Directives, name: bytes) -> None:
    if name == b"no-store":
        directives.no_store = True
    elif name == b"public":
        directives.public = True
    elif name == b"must-revalidate":
        directives.must_revalidate = True
    elif name == b"proxy-revalidate":
        directives.proxy_revalidate = True
    elif name == b"must-understand":
        directives.must_understand = True
    elif name == b"only-if-cached":
        directives.only_if_cached = True


def _stricter(earlier: int, later: int) -> int:
    """Return the more conservative value of a repeated directive (RFC 9111 section 4.2.1 lets a cache choose)."""
    if earlier == ABSENT:
        return later
    return min(earlier, later)


def _seconds(argument: bytes | None) -> int:
    if argument is None:
        return INVALID
    if argument[:1] == b'"':
        argument = argument[1:-1]
    if not argument.isdigit():
        return INVALID
    return min(int(argument[:12]), DELTA_MAX)


def _names(argument: bytes) -> tuple[bytes, ...]:
    return tuple(name.strip().lower() for name in argument.strip(b'"').split(b",") if name.strip())
