"""Parses timestamps into Unix seconds. A time without an offset is UTC."""

import re
from datetime import UTC, datetime
from typing import Final

EXCEL_EPOCH_DAYS: Final = 25_569
_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_UNIX: Final = re.compile(r"\d{9,19}(?:[.,]\d+)?|\d[.,]\d{6,}[eE]\+?(?:0?[89]|1[0-8])")
_GROUPED_UNIX: Final = re.compile(r"\d{1,3}(?:[,.'’ ]\d{3}){3,4}")
_SERIAL: Final = re.compile(r"[2-7]\d{4}(?:[.,]\d+)?")
CLOCK: Final = re.compile(
    r"(\d{1,2})[:.](\d\d)(?:[:.](\d\d)([.,]\d+)?)? ?(?:([ap])\.?m\.?)? ?(?:z|utc|gmt)?(?:([-+])(\d\d?):?(\d\d)?)?(?: utc)?", re.IGNORECASE
)
_DATE: Final = re.compile(
    r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?(\d{1,4}|[a-z]{3,9})([-/. ]) ?(\d{1,2}|[a-z]{3,9})[-/., ] ?(\d{1,4})"
    r"(?:(?:t|,? | @ )(.+))?"
)


def parse_time(text: str, order: str = "", bare_numbers: bool = False) -> float | None:
    """None if the text is not a time.

    order: ``dmy`` or ``mdy``, for dates such as 01/02/2024. If it is empty, only dates that have one reading are accepted.
    bare_numbers: the column is known to hold times, so also accept Excel day numbers and Unix times with digit grouping.
    """
    if not 5 <= len(text) <= 64:
        return None
    if bare_numbers and _SERIAL.fullmatch(text):
        return float(round((float(text.replace(",", ".")) - EXCEL_EPOCH_DAYS) * 86_400))
    if bare_numbers and _GROUPED_UNIX.fullmatch(text):
        text = re.sub(r"\D", "", text)
    if len(text) == 14 and text.isdecimal():
        text = f"{text[:8]}T{text[8:]}"
    if _UNIX.fullmatch(text):
        value = float(text.replace(",", "."))
        while value >= 1e11:  # milliseconds, microseconds or nanoseconds
            value /= 1000
        return value
    if bare_numbers or "-" in text or "T" in text:
        try:
            moment = datetime.fromisoformat(text)
            return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp() if 1 < moment.year < 9999 else None
        except ValueError:
            pass
    if (date := _DATE.fullmatch(text.lower())) is None:
        return None
    orders = (order,) if order else ("dmy",) if date[2] == "." else ("dmy", "mdy")
    readings = {_local_format(date, each) for each in orders} - {None}
    return readings.pop() if len(readings) == 1 else None


def is_time(text: str, *, bare_numbers: bool = False) -> bool:
    return parse_time(text, "dmy", bare_numbers) is not None or parse_time(text, "mdy") is not None


def _local_format(date: re.Match[str], order: str) -> float | None:
    first, _, second, third, rest = date.groups()
    if first.isdecimal() and len(first) == 4:
        year, month, day = first, second, third
    elif first.isalpha() or (order == "mdy" and not second.isalpha()):
        month, day, year = first, second, third
    else:
        day, month, year = first, second, third
    clock = CLOCK.fullmatch(rest or "0:00")
    if clock is None or len(year) not in (2, 4):
        return None
    hour = int(clock[1]) % 12 + 12 * (clock[5] == "p") if clock[5] else int(clock[1])
    century = 0 if len(year) == 4 else 1900 if int(year) >= 69 else 2000
    try:
        month_number = _MONTHS.index(month[:3]) + 1 if month.isalpha() else int(month)
        moment = datetime(century + int(year), month_number, int(day), hour, int(clock[2]), int(clock[3] or 0), tzinfo=UTC)
    except ValueError:
        return None
    offset = (int(clock[7] or 0) * 3600 + int(clock[8] or 0) * 60) * (-1 if clock[6] == "-" else 1)
    return moment.timestamp() + float((clock[4] or "0").replace(",", ".")) - offset if 1 < moment.year < 9999 else None


def iso(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat()
