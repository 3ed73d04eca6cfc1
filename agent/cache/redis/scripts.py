"""Lua scripts for atomic tier operations. Each uses one key, so it works during slot migration.

Stamps are compared as two 32-bit numbers because Lua has 53-bit precision, and origins byte by byte because string comparison depends
on the locale.
"""

from hashlib import sha1
from time import time
from typing import Final

from agent.cache.redis.layout import LEASE_MS_MAX

_COMMON: Final = """
local function record_in(value)
  if not value then return '', '', 0 end
  if string.byte(value, 1) == 0xD1 and #value >= 17 then
    local high, low = struct.unpack('>I4I4', value, 10)
    return string.sub(value, 18), string.sub(value, 2, 9), high * 4294967296 + low
  end
  return value, '', 0
end
local function whole(record)
  if #record < 15 then return false end
  local magic, format = string.byte(record, 1, 2)
  return magic == 0xD0 and format == 1 and #record >= 15 + string.byte(record, 15)
end
local function living(record) return string.byte(record, 3) % 2 == 0 end
local function above(one, other)
  local high, low = struct.unpack('>I4I4', one, 5)
  local other_high, other_low = struct.unpack('>I4I4', other, 5)
  if high ~= other_high then return high > other_high and 1 or -1 end
  if low ~= other_low then return low > other_low and 1 or -1 end
  local length, other_length = string.byte(one, 15), string.byte(other, 15)
  for at = 16, 15 + math.min(length, other_length) do
    local octet, other_octet = string.byte(one, at), string.byte(other, at)
    if octet ~= other_octet then return octet > other_octet and 1 or -1 end
  end
  if length == other_length then return 0 end
  return length > other_length and 1 or -1
end
local function settle(record)
  if record == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], record, 'KEEPTTL') end
end
"""

NOW: Final = """
local function now_ms(fallback)
  local time = redis.pcall('TIME')
  return time.err and tonumber(fallback) or tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)
end
"""
"""The server's wall clock. Some providers forbid TIME in scripts, so callers pass their own (`wall_ms`) as the fallback."""

_LEASE: Final = f"""
local token, lease_ms, seen = ARGV[1], tonumber(ARGV[2]), ARGV[3]
local record, held, ends = record_in(redis.call('GET', KEYS[1]))
if not whole(record) then record = ''
elseif living(record) and (seen == '' or above(record, seen) ~= 0) then return {{1, record}} end
local now = now_ms(ARGV[4])
if held == token and ends > now then return {{2, record}} end
if ends > now and ends <= now + {LEASE_MS_MAX} then return {{3, record, ends - now, held}} end
local till = now + lease_ms
local high = math.floor(till / 4294967296)
local value = string.char(0xD1) .. token .. struct.pack('>I4I4', high, till - high * 4294967296) .. record
if record == '' then redis.call('SET', KEYS[1], value, 'PX', lease_ms) else redis.call('SET', KEYS[1], value, 'KEEPTTL') end
return {{2, record}}
"""

_PUT: Final = """
local new, ttl_ms, token, expect, ends_lease = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]
local value = redis.call('GET', KEYS[1])
local record, held = record_in(value)
if not whole(record) then record = '' end
if token ~= '' and held ~= token then return {3} end
local ending = held ~= '' and (token ~= '' or ends_lease == '1')
if expect ~= '' then
  local there = record ~= '' and living(record)
  local as_expected
  if expect == '-' then as_expected = not there else as_expected = there and above(record, expect) == 0 end
  if not as_expected then
    if ending then settle(record) end
    return {4, record}
  end
end
if record ~= '' then
  local order = above(new, record)
  -- A version floor only stands in for the value of its own version.
  local fills_floor = order == 0 and living(new) and not living(record) and string.byte(record, 3) % 8 >= 4
  if order <= 0 and not fills_floor then
    if ending then settle(record) end
    if order < 0 then return {2, record} end
    return {1, now_ms(0)}
  end
end
if ends_lease == '1' and ttl_ms > 0 then
  -- A full server accepts the rest of a script once it has run a write that needs no memory. A floor under no value can be left out.
  local is_needed = value or string.byte(new, 3) % 8 < 4
  if is_needed then redis.call('DEL', KEYS[1]) end
  local reply = redis.pcall('SET', KEYS[1], new, 'PX', ttl_ms)
  if reply.err and (is_needed or not string.find(reply.err, 'OOM')) then return reply end
elseif ttl_ms > 0 then redis.call('SET', KEYS[1], new, 'PX', ttl_ms) else redis.call('SET', KEYS[1], new) end
return {1, now_ms(0)}
"""

_RELEASE: Final = """
local record, held = record_in(redis.call('GET', KEYS[1]))
if held ~= ARGV[1] then return 0 end
settle(record)
return 1
"""

_RENEW: Final = """
local record, held = record_in(redis.call('GET', KEYS[1]))
if held ~= ARGV[1] then return 0 end
local till = now_ms(ARGV[3]) + tonumber(ARGV[2])
local high = math.floor(till / 4294967296)
local value = string.char(0xD1) .. held .. struct.pack('>I4I4', high, till - high * 4294967296) .. record
if record == '' then redis.call('SET', KEYS[1], value, 'PX', ARGV[2]) else redis.call('SET', KEYS[1], value, 'KEEPTTL') end
return 1
"""

_RISE: Final = """
local high, low = struct.unpack('>I4I4', ARGV[1])
local value = redis.call('GET', KEYS[1])
if value and #value == 8 then
  local there_high, there_low = struct.unpack('>I4I4', value)
  if there_high > high or (there_high == high and there_low >= low) then return 0 end
end
-- A full server refuses a new stamp, for which the ledger stands in. It replaces one after a DEL, as it does a record.
if value then redis.call('DEL', KEYS[1]) end
local expiry = tonumber(ARGV[2]) > 0 and {'PX', ARGV[2]} or {}
local reply = redis.pcall('SET', KEYS[1], ARGV[1], unpack(expiry))
if reply.err and not string.find(reply.err, 'OOM') then return reply end
return 1
"""

_TO_FLOOR: Final = """
local record = record_in(redis.call('GET', KEYS[1]))
redis.call('DEL', KEYS[1]) -- first, so that a full server accepts the SET
if not whole(record) then return 0 end
local times_end = 14 + struct.unpack('>I2', record, 13) + 28
local floor = string.sub(record, 1, 2) .. string.char(5) .. string.sub(record, 4, times_end) .. string.char(0, 0, 0)
redis.call('SET', KEYS[1], floor, 'PX', ARGV[1])
return 1
"""
"""Replaces a record with a version floor (`agent.cache.objects.core.record`): its version and times, without a type, tags or a value."""


def wall_ms() -> int:
    return int(time() * 1000)


class Script:
    """A Lua script and its SHA-1 for EVALSHA."""

    def __init__(self, text: str) -> None:
        self.text: Final = text
        self.sha1: Final = sha1(text.encode(), usedforsecurity=False).hexdigest()


LEASE: Final = Script(_COMMON + NOW + _LEASE)
PUT: Final = Script(_COMMON + NOW + _PUT)
RELEASE: Final = Script(_COMMON + _RELEASE)
RENEW: Final = Script(_COMMON + NOW + _RENEW)
RISE: Final = Script(_RISE)
TO_FLOOR: Final = Script(_COMMON + _TO_FLOOR)
NOW_AND_VALUE: Final = Script(NOW + "return {now_ms(0), redis.call('GET', KEYS[1]) or ''}")
