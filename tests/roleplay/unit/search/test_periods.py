"""A question about a time gets that time's messages."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from agent.roleplay.chat.scoring.periods import DAY_S, period_in
from tests.harness.chat_clients.simulated_owner import simulated_owner
from tests.harness.chat_clients.virtual_time import in_virtual_time

WEDNESDAY = datetime(2026, 3, 18, 12, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("text", "first", "last", "is_subject"),
    [
        ("Hi! What did we talk about yesterday?", 17, 17, True),
        ("我们前天聊了什么", 16, 16, True),
        ("What did I tell you on Friday?", 13, 13, True),
        ("Remind me what we discussed last week.", 9, 15, True),
        ("What did I say on March 3rd?", 3, 3, True),
        ("What did I say on Dec 30?", 30, 30, True),
        ("What did we discuss on 2026-03-04?", 4, 4, True),
        ("3月5日我们聊了什么？", 5, 5, True),
        ("Tell me about our chat yesterday.", 17, 17, True),
        ("What did I ask you yesterday?", 17, 17, True),
        ("What were yesterday’s topics?", 17, 17, True),
        ("What did we cover Monday?", 16, 16, True),
        ("三天前我们聊了什么？", 15, 15, True),
        ("周一我们聊了什么", 16, 16, True),
        ("Where did I eat three days ago?", 15, 15, False),
    ],
)
def test_a_question_names_its_days(text, first, last, is_subject):
    period = period_in(text, WEDNESDAY)
    days = [datetime.fromtimestamp(time, UTC).day for time in (period.start, period.end - 1)]
    assert (days, period.is_subject) == ([first, last], is_subject)


@pytest.mark.parametrize("text", ["I swam yesterday.", "How are you today?", "When was the last time I said that?", "And on May 99?"])
def test_other_mentions_of_a_time_change_nothing(text):
    assert period_in(text, WEDNESDAY) is None


@pytest.mark.parametrize("text", ["Can we talk on Friday?", "What should I say on Monday?", "Is it Monday?"])
def test_a_plan_recalls_no_past_day(text):
    assert period_in(text, WEDNESDAY) is None


@pytest.mark.parametrize(("time", "days"), [("yesterday", 1), ("last time", 1), ("five days ago", 5)])
@in_virtual_time
async def test_most_quotes_are_from_the_time_that_is_asked_for(tmp_path, monkeypatch, time, days):
    monkeypatch.setattr("time.time", lambda: WEDNESDAY)
    async with simulated_owner(tmp_path) as owner:
        for day in range(1, 8):
            text = "Bees" if day == days else f"We talked about it {time}"
            start = WEDNESDAY - day * DAY_S
            messages = [{"id": str(n), "author": "ann", "time": start + n, "content": f"{text} {day} {n}"} for n in range(10)]
            await owner.call("conversations.import_messages", {"messages": messages}, conversation=f"ann/{day}")
        found = await owner.call("context.gather", {"user": "ann", "query": f"What did we talk about {time}?", "bytes": 8000})
        chats = [one["conversation"] for one in found["passages"]]
        assert (chats.count(f"ann/{days}"), len(chats)) == (10, 13)


def test_yesterday_is_the_users_also_when_the_clocks_have_changed():
    zone = ZoneInfo("America/Los_Angeles")
    period = period_in("What did we talk about yesterday?", datetime(2026, 3, 9, 22, tzinfo=zone).timestamp(), zone)
    assert period.start == datetime(2026, 3, 8, tzinfo=zone).timestamp()
    assert period.end - period.start == 23 * 3600


@pytest.mark.parametrize("day", ["0001-01-01", "9999-12-31"])
def test_the_ends_of_the_calendar_are_periods_too(day):
    period = period_in(f"What did we talk about on {day}?", WEDNESDAY, ZoneInfo("Asia/Tokyo"))
    assert 0 < period.end - period.start < 2 * DAY_S
