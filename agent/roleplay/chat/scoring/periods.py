"""Finds the time that a question is about, such as "yesterday" or "last time"."""

import re
from datetime import UTC, date, timedelta, tzinfo
from typing import Final, NamedTuple

from agent.roleplay.chat import time_zones

DAY_S: Final = 86_400
SEARCHED_LENGTH: Final = 1000
_NUMBERS: Final = ("one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten")
_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_MONTHS: Final = "january|february|march|april|may|june|july|august|september|october|november|december"
_UNIT_DAYS: Final = {"day": 1, "week": 7, "month": 30}
_SENTENCE: Final = re.compile(r"[^.!?\n。！？]+[?？]?")
_ASKING: Final = re.compile(r"[?？吗]|什么|\b(?:what|tell me|remind|remember|recall|recap|summari[sz]e)\b")
_TALKING: Final = re.compile(
    r"\b(?:we|i|you)(?: \w+){0,2} (?:talk|discuss|chat|sp[eo]a?k|say|said|tell you|told|mention|ask\w* (?:you|me)|cover|le[af]\w+ off)"
    r"|\bdid you tell\b|\b(?:did we do|were we|what happened)\b|\b(?:our|\w+'s) (?:\w+ )?(?:chat|conversation|talk|session|topic)|聊|说|谈"
)
_PLANNING: Final = re.compile(r"\b(?:should|shall|will|can|could) (?:we|i)\b|\bnext \w+day\b|下个?(?:周|星期)")
_PAST: Final = re.compile(r"\b(?:did|was|were|had|said|told|last|ago|yesterday|\w{3,}ed)\b|[了过]")
_CHINESE_NUMBERS: Final = "一二三四五六七八九十"
_CHINESE_AGO: Final = re.compile(rf"(?<![\d{_CHINESE_NUMBERS}])(\d{{1,3}}|[{_CHINESE_NUMBERS}])天[以之]?前")
_LAST_SITTING: Final = re.compile(r"\blast time\b|\b(?:last|previous) (?:chat|conversation|talk|session)|\ble[af]\w+ off\b|上一?次")
_AGO: Final = re.compile(rf"\b(\d{{1,3}}|a|{'|'.join(_NUMBERS)}) (day|week|month)s? ago\b")
_SHORT_MONTHS: Final = [month[:3] for month in _MONTHS.split("|")]
_DATE: Final = re.compile(
    r"\b(?:on|in) (?:the )?(?:(\d\d?)\w* (?:of )?)?"
    rf"({_MONTHS}|sept|{'|'.join(_SHORT_MONTHS)})\b(?!')"
    r"(?: (\d\d?)(?:st|nd|rd|th)?\b)?(?:,? (\d{4}))?"
)
_ISO_DATE: Final = re.compile(r"(\d{4})-(\d\d)-(\d\d)")
_CHINESE_DATE: Final = re.compile(r"(?:(\d{4})年)?(\d\d?)月(\d\d?)[日号]")
_TIME_HINT: Final = re.compile(
    r"day|week|ago|last|previous|morning| off|-\d|天|晚|周|星期|月|次"
    rf"|n (?:the )?(?:\d|{'|'.join(_SHORT_MONTHS)})"
)
"""Every phrase for a time has one of these, so most sentences need no other pattern."""


class Period(NamedTuple):
    """A range of Unix times."""

    start: float
    end: float
    is_subject: bool
    """The question is what was said then, so a message needs none of its words."""
    is_last_sitting: bool = False


def period_in(text: str, now: float, zone: tzinfo = UTC) -> Period | None:
    """Return the period that the text's last question with a time names."""
    sentences = _SENTENCE.findall(text[-SEARCHED_LENGTH:].lower().replace("’", "'"))
    for sentence in filter(_TIME_HINT.search, reversed(sentences)):
        is_plan = _PLANNING.search(sentence) and not _PAST.search(sentence)
        if is_plan or not _ASKING.search(sentence):
            continue
        is_subject = bool(_TALKING.search(sentence)) and not sentence.lstrip().startswith("when")
        today = time_zones.date_at(now, zone)
        if days := _days_ago(sentence, today):
            return Period(_midnight(today, days[-1], zone), _midnight(today, days[0] - 1, zone), is_subject)
        if is_subject and _LAST_SITTING.search(sentence):
            return Period(0.0, now, is_subject, is_last_sitting=True)
    return None


def _midnight(today: date, days_ago: int, zone: tzinfo) -> float:
    """Return the start of a day. Those at a change of the clocks do not have 24 hours."""
    try:
        return time_zones.start_of(today - timedelta(days_ago), zone)
    except OverflowError, ValueError:  # the year 1 or 9999
        return time_zones.start_of(today, zone) - days_ago * DAY_S


def _days_ago(sentence: str, today: date) -> range | None:
    """Return the days that the sentence names, counted back from today."""
    if ago := _AGO.search(sentence):
        number, unit = ago[1], _UNIT_DAYS[ago[2]]
        count = int(number) if number.isdigit() else 1 if number == "a" else _NUMBERS.index(number) + 1
        return range(count * unit - unit // 2, count * unit + unit // 2 + 1)
    if ago := _CHINESE_AGO.search(sentence.replace("两", "二")):
        count = int(ago[1]) if ago[1].isdigit() else _CHINESE_NUMBERS.index(ago[1]) + 1
        return range(count, count + 1)
    weekday = today.weekday()
    for number, name in enumerate(_WEEKDAYS):
        is_named = re.search(f"{name}|(?<![上个])(?:周|星期){'一二三四五六日'[number]}", sentence)
        if f"on {name}" in sentence or (is_named and _PAST.search(sentence)):
            days = (weekday - number) % 7 or 7
            return range(days, days + 1)
    phrases = {
        "day before yesterday|前天": range(2, 3),
        "yesterday|last night|昨[天晚]": range(1, 2),
        r"earlier today|this morning|\b(?:did|have|were)\b.*\btoday|今天.*[了过]": range(1),
        "last weekend|上周末": range(weekday + 1, weekday + 3),
        "last week|上周|上个?星期": range(weekday + 1, weekday + 8),
        "this week|这周": range(weekday + 1),
        "last month|上个月": range(today.day, today.day + 31),
        "the other day|(?:few|couple of) days ago|前几天": range(1, 7),
    }
    found = next((days for pattern, days in phrases.items() if re.search(pattern, sentence)), None)
    return found or _date_in(sentence, today)


def _date_in(sentence: str, today: date) -> range | None:
    if numeric := _ISO_DATE.search(sentence) or _CHINESE_DATE.search(sentence):
        year, month, day = map(int, numeric.groups("0"))
    elif named := _DATE.search(sentence):
        year = int(named[4] or 0)
        month = _SHORT_MONTHS.index(named[2][:3]) + 1
        day = int(named[1] or named[3] or 0)
    else:
        return None
    is_ahead = (month, day) > (today.month, today.day)
    try:
        days = (today - date(year or today.year - is_ahead, month, day or 1)).days
    except ValueError:
        return None
    return range(days if day else days - 30, days + 1)
