"""Token buckets in Redis, for limits that hold across agents."""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from agent.cache.redis.interfaces import TierError
from agent.cache.redis.scripts import NOW, Script, wall_ms
from agent.cache.redis.tier import RedisTier
from agent.proxy.routing.ratelimit import HELD, Hold, Limiter
from agent.runtime.task_set import TaskSet

HOLD_S: Final = 600
"""A hold lapses after this long, in case its agent has died."""
_CHARGE: Final = Script(
    NOW
    + """
local bucket, rate, burst, tokens = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local held, hold, hold_s, reserving = tonumber(ARGV[4]), ARGV[4] .. ':' .. ARGV[5], tonumber(ARGV[6]), ARGV[7] == '1'
local now = now_ms(ARGV[8]) / 1000
local level = burst
local stored = redis.call('ZSCORE', bucket, 'level')
if stored then
  local at = tonumber(redis.call('ZSCORE', bucket, 'at'))
  -- Where agents supply the time, a slow clock must not turn the bucket's back, or a fast one would refill it at each call.
  if now_ms(0) == 0 then now = math.max(now, at) end
  level = math.min(stored + math.max(now - at, 0) * rate, burst)
end

local verdict = 0
if reserving and level < 1 then
  local all_held = 0
  local members = redis.call('ZRANGEBYSCORE', bucket, '-inf', '+inf', 'WITHSCORES')
  for index = 1, #members, 2 do
    local amount = tonumber(string.match(members[index], '^(%d+):') or '')
    if amount and tonumber(members[index + 1]) <= now then
      redis.call('ZREM', bucket, members[index])
      level = level + amount
    elseif amount then
      all_held = all_held + amount
    end
  end
  if level + all_held < 1 then
    verdict = math.ceil(1000 * (1 - level - all_held) / rate)
  elseif level < 1 then
    verdict = -1
  end
end

if verdict == 0 then
  level = level - tokens
  if reserving and held > 0 then
    redis.call('ZADD', bucket, string.format('%.3f', now + hold_s), hold)
    level = level - held
  elseif held > 0 and redis.call('ZREM', bucket, hold) == 1 then
    level = level + held
  end
end
level = math.min(level, burst)
redis.call('ZADD', bucket, string.format('%.6f', level), 'level', string.format('%.6f', now), 'at')
local has_holds = redis.call('ZCARD', bucket) > 2
local needed_s = math.max((burst - level) / rate, has_holds and hold_s or 0) + 1
redis.call('PEXPIRE', bucket, string.format('%.0f', math.min(1000 * needed_s, 1e12)))
return verdict
"""
)
"""Refills by Redis's clock, then charges. Returns 0, the milliseconds until an empty bucket admits a call, or -1 if holds alone empty it.

A bucket is a sorted set, because the tier's documented ACL allows no hashes. Its members are `level`, `at`, and `TOKENS:ID` for each hold,
scored by when it lapses. A full bucket without holds expires.
"""


class RedisLimits:
    """Implements `agent.proxy.interfaces.SharedLimits`. The tier's timeout and breaker bound each call."""

    def __init__(self, tier: RedisTier) -> None:
        self.errors = 0
        self._tier = tier
        self._tasks = TaskSet()

    def reserve(self, limiter: Limiter, key: bytes, tokens: int, hold: Hold, done: Callable[[float | None], None]) -> None:
        async def reserve_and_report() -> None:
            done(await self._run(limiter, key, tokens, hold, reserving=True))

        self._tasks.start(reserve_and_report())

    def charge(self, limiter: Limiter, key: bytes, tokens: int, hold: Hold) -> None:
        self._tasks.start(self._run(limiter, key, tokens, hold, reserving=False))

    async def flush(self) -> None:
        """Wait for the charges in flight."""
        await self._tasks.wait()

    async def _run(self, limiter: Limiter, key: bytes, tokens: int, hold: Hold, reserving: bool) -> float | None:
        digest = blake2b(key, digest_size=16).hexdigest()  # the key may be a credential
        name = self._tier.names.limit(limiter.shared, digest)
        arguments = (repr(limiter.rate), repr(limiter.burst), tokens, hold.tokens, hold.id, HOLD_S, int(reserving), wall_ms())
        try:
            wait_ms = await self._tier.run_script(_CHARGE, name, arguments)
        except TierError:
            self.errors += 1
            return None
        if not isinstance(wait_ms, int):
            return None
        return HELD if wait_ms < 0 else wait_ms / 1000
