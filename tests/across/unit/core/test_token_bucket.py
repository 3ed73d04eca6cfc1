"""The token bucket refills at its rate, up to its burst, and may go into debt."""

from agent.core.token_bucket import TokenBucket


def test_refills_up_to_the_burst() -> None:
    bucket = TokenBucket(rate=2, burst=10, now=100)
    bucket.take(7, 100)
    assert [bucket.level(now) for now in (100, 101, 200)] == [3, 5, 10]


def test_debt_delays_the_next_token() -> None:
    bucket = TokenBucket(rate=2, burst=10, now=100, level=0)
    bucket.take(6, 101)
    assert (bucket.level(101), bucket.empty_at) == (-4, 103)


def test_returned_tokens_do_not_exceed_the_burst() -> None:
    bucket = TokenBucket(rate=2, burst=10)
    bucket.take(-5, 0)
    assert bucket.level(0) == 10


def test_an_earlier_time_takes_nothing_away() -> None:
    assert TokenBucket(rate=2, burst=10, now=100, level=4).level(99) == 4
