"""Parses timestamps into Unix seconds. A time without an offset is UTC."""

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

EXCEL_EPOCH_DAYS: Final = 25_569
_UNIX: Final = re.compile(r"\d{9,19}(?:[.,]\d+)?|\d[.,]\d{6,}[eE]\+?(?:0?[89]|1[0-8])")
_GROUPED_UNIX: Final = re.compile(r"\d{1,3}(?:[,.'’ ]\d{3}){3,4}")
_SERIAL: Final = re.compile(r"[2-7]\d{4}(?:[.,]\d+)?")
CLOCK: Final = re.compile(
    r"(\d{1,2})[:.](\d\d)(?:[:.](\d\d)([.,]\d+)?)? ?(?:([ap])\.?m\.?)? ?(?:z|utc|gmt)?(?:([-+])(\d\d?):?(\d\d)?)?(?: utc)?", re.IGNORECASE
)
_DATE: Final = re.compile(
    r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?"
    r"(?P<date>(?:\d{1,4}|[a-z]{3,9})(?P<separator>[-/. ]) ?(?:\d{1,2}|[a-z]{3,9})[-/., ] ?\d{1,4})"
    r"(?:(?:t|,? | @ )(?P<clock>.+))?"
)
"""Requires all three parts of a date, since dateutil takes a missing one from today."""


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
    clock = CLOCK.fullmatch(date["clock"] or "0:00")
    seconds = None if clock is None else _seconds_of_day(clock)
    orders = (order,) if order else ("dmy",) if date["separator"] == "." else ("dmy", "mdy")
    readings = {midnight for each in orders if (midnight := _midnight(date["date"], each)) is not None}
    return readings.pop() + seconds if len(readings) == 1 and seconds is not None else None


def is_time(text: str, *, bare_numbers: bool = False) -> bool:
    return parse_time(text, "dmy", bare_numbers) is not None or parse_time(text, "mdy") is not None


@lru_cache(maxsize=1024)
def _midnight(date: str, order: str) -> float | None:
    """None if the date cannot be read in this order. A year of four digits in front is always followed by the month."""
    from dateutil.parser import parse  # slow to import

    first, second, third = (part[:3] if part.isalpha() else part for part in re.findall(r"\w+", date))
    is_year_first = first.isdecimal() and len(first) == 4
    is_day_first = first.isdecimal() and not is_year_first and (order == "dmy" or second.isalpha())
    year, day = (first, third) if is_year_first else (third, first if is_day_first else second)
    if len(year) not in (2, 4) or not day.isdecimal():
        return None
    try:
        moment = parse(f"{first}/{second}/{third}", dayfirst=is_day_first, ignoretz=True)
    except ValueError, OverflowError:
        return None
    is_in_order = moment.day == int(day) and str(moment.year).endswith(year)  # dateutil swaps parts that are out of range
    return moment.replace(tzinfo=UTC).timestamp() if is_in_order and 1 < moment.year < 9999 else None


def _seconds_of_day(clock: re.Match[str]) -> float | None:
    """In UTC. dateutil would read `GMT+2` as two hours behind it, and `14.30` as a number."""
    hour = int(clock[1]) % 12 + 12 * (clock[5] == "p") if clock[5] else int(clock[1])
    minute, second = int(clock[2]), int(clock[3] or 0)
    if hour > 23 or minute > 59 or second > 59:
        return None
    offset = (int(clock[7] or 0) * 3600 + int(clock[8] or 0) * 60) * (-1 if clock[6] == "-" else 1)
    return hour * 3600 + minute * 60 + second + float((clock[4] or "0").replace(",", ".")) - offset


def iso(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat()
