"""HTTP dates (RFC 9110 section 5.6.7). Parses all three formats and writes IMF-fixdate."""

import re
from calendar import timegm
from email.utils import formatdate
from typing import Final

_MONTHS: Final = (b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec")
_MONTH_NUMBER: Final[dict[bytes, int]] = {name: number for number, name in enumerate(_MONTHS, 1)}

_FIXDATE: Final = re.compile(rb"(?i)(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), (\d{2}) (\w{3}) (\d{4}) (\d{2}):(\d{2}):(\d{2}) GMT")
_RFC850: Final = re.compile(rb"(?i)(?:Mon|Tues|Wednes|Thurs|Fri|Satur|Sun)day, (\d{2})-(\w{3})-(\d{2}) (\d{2}):(\d{2}):(\d{2}) GMT")
_ASCTIME: Final = re.compile(rb"(?i)(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) (\w{3}) ([ \d]\d) (\d{2}):(\d{2}):(\d{2}) (\d{4})")

_MEMO_MAX: Final = 512
_memo: Final[dict[bytes, int]] = {}


def parse_http_date(value: bytes) -> int | None:
    """Return the Unix time, or None if `value` is not an HTTP date. Case-insensitive (RFC 9111 section 4.2)."""
    known = _memo.get(value)
    if known is not None:
        return known
    seconds = _parse(value)
    if seconds is not None:
        if len(_memo) >= _MEMO_MAX:
            _memo.clear()
        _memo[value] = seconds
    return seconds


def _parse(value: bytes) -> int | None:
    match = _FIXDATE.fullmatch(value)
    if match is not None:
        day, month, year, hour, minute, second = match.groups()
        return _seconds(int(year), month, int(day), int(hour), int(minute), int(second))
    match = _RFC850.fullmatch(value)
    if match is not None:
        day, month, short, hour, minute, second = match.groups()
        # A two-digit year more than 50 years ahead must be read as past. The fixed range 1970-2069 approximates that rule.
        century = 1900 if int(short) >= 70 else 2000
        return _seconds(century + int(short), month, int(day), int(hour), int(minute), int(second))
    match = _ASCTIME.fullmatch(value)
    if match is not None:
        month, day, hour, minute, second, year = match.groups()
        return _seconds(int(year), month, int(day), int(hour), int(minute), int(second))
    return None


def _seconds(year: int, month: bytes, day: int, hour: int, minute: int, second: int) -> int | None:
    number = _MONTH_NUMBER.get(month.title())
    if number is None or not 1 <= day <= 31 or hour > 23 or minute > 59 or second > 60 or year < 1:
        return None
    return timegm((year, number, day, hour, minute, second))


def format_http_date(seconds: int) -> bytes:
    """IMF-fixdate of a time in seconds since 1970 UTC."""
    return formatdate(seconds, usegmt=True).encode()
