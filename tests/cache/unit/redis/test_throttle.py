"""The migration throttle, with a fake clock."""

import asyncio

import pytest

from agent.cache.redis.manager.throttle import PAUSES_MAX, RateLimits, Throttle


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    async def sleep(self, seconds: float) -> None:
        self.now += seconds


def throttle(**pace: float) -> tuple[Throttle, Clock]:
    clock = Clock()
    return Throttle(RateLimits(**pace), lambda: clock.now, clock.sleep), clock  # type: ignore[arg-type]


def test_key_and_byte_rates_are_both_limited() -> None:
    async def work() -> None:
        slow, clock = throttle(keys_per_s=100, bytes_per_s=1000)
        for _ in range(10):
            await slow.take(10, 10)
        assert clock.now - 100.0 == pytest.approx(0.9)  # the last ten have not been throttled yet
        for _ in range(10):
            await slow.take(1, 500)
        assert clock.now - 100.0 == pytest.approx(5.3)
        free, clock = throttle()
        await free.take(10**9, 10**9)
        assert clock.now == 100.0

    asyncio.run(work())


def test_idle_time_earns_no_credit() -> None:
    async def work() -> None:
        slow, clock = throttle(keys_per_s=100)
        clock.now += 60.0
        for _ in range(10):
            await slow.take(10, 0)
        assert clock.now - 160.0 >= 0.8 - 0.1 - 1e-9

    asyncio.run(work())


def test_batch_size_adapts_to_latency() -> None:
    slow, _ = throttle(call_ms=10, batch_max=40)
    for _ in range(20):
        slow.took(slow.batch, 0.001)
    assert slow.batch == 40
    slow.took(40, 0.05)
    assert slow.batch == 20
    slow.took(3, 0.001)
    assert slow.batch == 20  # a call that was not full says nothing about full ones
    for _ in range(20):
        slow.took(slow.batch, 0.05)
    assert slow.batch == 1


def test_wait_for_a_slow_source_is_bounded() -> None:
    async def work() -> None:
        slow, clock = throttle(latency_ms=20)
        answers = [0.1, 0.15, 0.15, 0.11]  # including a 0.1 round trip

        async def ping() -> float:
            return answers.pop(0)

        await slow.calm(ping)
        assert len(answers) == 3
        await slow.calm(ping)
        assert answers == [] and slow.pauses == 2
        assert slow.paused_s == pytest.approx(clock.now - 100.0) == pytest.approx(0.15)

        async def always() -> float:
            return 1.0

        await slow.calm(always)
        assert slow.pauses == 2 + PAUSES_MAX and slow.batch == 1

    asyncio.run(work())
