"""A namespace's purge ledger: one sorted set in Redis, which holds a log of the latest purges and an index of all of them.

- **The index** answers when a tag was last purged. Members are digests of tags, scored by that time in milliseconds.
- **The log** lists purges in the order of their arrival. A member is a stamp (u64 big-endian) and a tag, scored by its position minus
  `LOG_BASE`. Positions follow the server's clock, so they are not reused after data loss.
- **Named members** have negated scores:

| Member | Value |
|---|---|
| `all` | The time of the last purge of the whole namespace |
| `floor` | The time of the newest purge trimmed from the index; it applies to every unlisted tag |
| `generation` | A random number, which changes if the ledger itself is lost |
| `head`, `length` | The position of the log's last entry, and its number of entries |
| `start`, `trimmed` | The position of the last entry trimmed from the log, and the newest time among those trimmed |
| `relayed` | The position up to which the log of the next tier has been copied to this one |
"""

from hashlib import blake2b
from typing import Final

from agent.cache.redis.scripts import NOW, Script

ENTRIES_MAX: Final = 100_000
LOG_ENTRIES_MAX: Final = 8_192
LOG_BASE: Final = 1 << 52
PAGE_ENTRIES_MAX: Final = 1_024
FLOOR: Final = b"floor"
HEAD: Final = b"head"
GENERATION: Final = b"generation"

_COMMON: Final = f"""
local key, base = KEYS[1], {LOG_BASE}
local function text(number) return string.format('%.0f', number) end
local function named_values()
  local found = redis.call('ZRANGEBYSCORE', key, text(-base / 2), '(0', 'WITHSCORES')
  local values = {{head = 0, length = 0, start = 0, trimmed = 0, relayed = 0}}
  for at = 1, #found, 2 do values[found[at]] = -tonumber(found[at + 1]) end
  return values, #found
end
"""

APPEND: Final = Script(
    _COMMON
    + NOW
    + """
local ttl_ms, entries_max, log_max, relayed = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
local now_s = math.floor(now_ms(ARGV[5]) / 1000)
local named = named_values()
local head, length = named.head, named.length
-- A full server accepts the rest of a script once it has run a write that needs no memory. The ledger's size is bounded.
redis.call('ZREM', key, 'length')

local function raise(name, value, sign)
  value = math.max(value, math.abs(tonumber(redis.call('ZSCORE', key, name) or 0)))
  redis.call('ZADD', key, text(sign * value), name)
  return value
end

local function time_of(entry)
  local high, low = struct.unpack('>I4I2', entry)
  return high * 65536 + low
end

local latest = {}
for at = 6, #ARGV, 2 do
  local member, entry = ARGV[at], ARGV[at + 1]
  local ms = raise(member, time_of(entry), member == 'all' and -1 or 1)
  local position = math.max(head + 1, now_s * 100000)
  if ms == time_of(entry) and redis.call('ZADD', key, 'NX', text(position - base), entry) == 1 then
    head, length = position, length + 1
  end
  latest[#latest + 1] = ms
end

local budget = #latest + 7
local expired = math.min(math.max(0, unpack(latest)), now_s * 1000) - ttl_ms
local oldest = redis.call('ZRANGEBYSCORE', key, '-inf', text(-base / 2), 'WITHSCORES', 'LIMIT', 0, budget)
for at = 1, #oldest, 2 do
  if length <= log_max and (ttl_ms == 0 or time_of(oldest[at]) >= expired) then break end
  raise('start', tonumber(oldest[at + 1]) + base, -1)
  raise('trimmed', time_of(oldest[at]), -1)
  redis.call('ZREM', key, oldest[at])
  length = length - 1
end

oldest = redis.call('ZRANGEBYSCORE', key, '(0', '+inf', 'WITHSCORES', 'LIMIT', 0, budget)
for at = 1, #oldest, 2 do
  local purged = tonumber(oldest[at + 1])
  if ttl_ms == 0 or purged >= expired then
    if redis.call('ZCARD', key) - length <= entries_max then break end
    raise('floor', purged, -1)
  end
  redis.call('ZREM', key, oldest[at])
end

if head > 0 then redis.call('ZADD', key, text(-head), 'head') end
if length > 0 then redis.call('ZADD', key, text(-length), 'length') end
if relayed > 0 then raise('relayed', relayed, -1) end
return latest
"""
)
"""Arguments: retention in ms, the sizes of index and log, `relayed` or 0, `wall_ms`, then each purge's index member and log entry.

Returns each tag's latest purge time.
"""

READ: Final = Script(
    _COMMON
    + NOW
    + """
local position, count = tonumber(ARGV[1]), tonumber(ARGV[2])
local named, named_count = named_values()
local entries = {}
if position >= 0 and position ~= named.head then
  entries = redis.call('ZRANGEBYSCORE', key, text(position - base), text(-base / 2), 'WITHSCORES', 'LIMIT', 0, count)
  for at = 2, #entries, 2 do entries[at] = tonumber(entries[at]) + base end
end
return {{named.head, named.start, named.trimmed, named.relayed}, entries, named_count, now_ms(0)}
"""
)
"""Arguments: a position or -1, and a count.

Returns the named values, entries with positions from that one on, 0 if there is no ledger, and the server's time or 0.
"""

LOOK_UP: Final = Script("""
local found = redis.pcall('ZMSCORE', KEYS[1], unpack(ARGV))
local values = {}
for at, member in ipairs(ARGV) do
  local score = found[at]
  if found.err then score = redis.call('ZSCORE', KEYS[1], member) end
  values[at] = math.abs(tonumber(score or 0))
end
return values
""")
"""Returns the value of each member, or 0. The Redis user may lack the right to call ZMSCORE."""

OPEN: Final = Script("""
redis.call('ZADD', KEYS[1], 'NX', -tonumber(ARGV[1]), 'generation')
return -tonumber(redis.call('ZSCORE', KEYS[1], 'generation'))
""")
"""Returns the generation, after setting it to the argument if there was none."""


def member(tag: str) -> bytes:
    """The tag's name in the index. The empty tag means the whole namespace."""
    return blake2b(tag.encode(), digest_size=12).digest() if tag else b"all"
