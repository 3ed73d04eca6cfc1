"""A namespace's purge ledger: one sorted set in Redis that tells an evicted purge stamp from a tag that was never purged.

Members are digests of tags, scored by the time of their last purge in milliseconds. Three members have negated scores, which exempts them
from trimming: `all` (the last purge of the whole namespace), `floor` (the newest purge trimmed for lack of room; it applies to every
unlisted tag) and `generation` (a random number, which changes if the ledger itself is lost).
"""

from hashlib import blake2b
from typing import Final

from agent.runtime.redis.scripts import Script

ENTRIES_MAX: Final = 100_000
FLOOR: Final = b"floor"
GENERATION: Final = b"generation"

RECORD: Final = Script("""
local key, member, ttl_ms = KEYS[1], ARGV[1], tonumber(ARGV[3])
local function raise(name, ms, sign)
  ms = math.max(ms, math.abs(tonumber(redis.call('ZSCORE', key, name) or 0)))
  redis.call('ZADD', key, sign * ms, name)
  return ms
end
local ms = raise(member, tonumber(ARGV[2]), member == 'all' and -1 or 1)
local expired = math.min(ms, tonumber(redis.call('TIME')[1]) * 1000) - ttl_ms
local oldest = redis.call('ZRANGEBYSCORE', key, '(0', '+inf', 'WITHSCORES', 'LIMIT', 0, 8)
for at = 1, #oldest, 2 do
  local purged = tonumber(oldest[at + 1])
  if ttl_ms == 0 or purged >= expired then
    if redis.call('ZCARD', key) <= tonumber(ARGV[4]) then break end
    raise('floor', purged, -1)
  end
  redis.call('ZREM', key, oldest[at])
end
return ms
""")
"""Arguments: member, purge time, retention (both in ms), maximum size. Returns the member's latest purge time."""

OPEN: Final = Script("""
redis.call('ZADD', KEYS[1], 'NX', -tonumber(ARGV[1]), 'generation')
return -tonumber(redis.call('ZSCORE', KEYS[1], 'generation'))
""")
"""Returns the generation, after setting it to the argument if there was none."""


def member(tag: str) -> bytes:
    """The tag's name in the ledger. The empty tag means the whole namespace."""
    return blake2b(tag.encode(), digest_size=12).digest() if tag else b"all"
