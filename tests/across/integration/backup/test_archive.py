"""The file format, and the numbers that restored state starts from."""

import hashlib
import io
import time

import pytest

from agent.backup import restore
from agent.backup.archive import BackupError, Encoder, Kind, read_frames
from agent.consensus.bootstrap import floor_now
from agent.consensus.machine.commands import Put
from agent.consensus.machine.machine import Machine
from agent.fleet.placement.document import SLOTS, MemberAddress, Row, ShardMap, decode, encode

BODY = b"pilotfish-backup\n\x01" + b"\x02\0\0\0\x05state" + b"\0\0\0\0\x20"
FILE = BODY + hashlib.sha256(BODY).digest()


def frames(data):
    return list(read_frames(io.BytesIO(data).read))


def test_format_1_is_stable():
    encoder = Encoder()
    assert encoder.start() + encoder.frame(Kind.STATE, b"state") + encoder.finish() == FILE
    assert frames(FILE) == [(Kind.STATE, b"state")]


def test_every_bit_flip_truncation_and_addition_is_refused():
    for at, byte in enumerate(FILE):
        flipped = [FILE[:at] + bytes([byte ^ 1 << bit]) + FILE[at + 1 :] for bit in range(8)]
        for damaged in (*flipped, FILE[:at], FILE + FILE[at:]):
            with pytest.raises(BackupError):
                frames(damaged)


def test_a_newer_format_is_named():
    with pytest.raises(BackupError, match="found backup format 2, expected 1"):
        frames(FILE.replace(b"\n\x01", b"\n\x02"))


def test_a_clock_behind_the_backup_is_refused():
    with pytest.raises(BackupError, match="correct the clock"):
        restore.advance_state(Machine(), time.time() + 3600)


def test_numbers_ahead_of_the_clock_still_advance():
    ahead = 2 * floor_now()
    assert restore.floor_after(time.time() - 10, ahead) > ahead + 99_000


def test_shard_generations_advance_and_other_keys_stay():
    machine, floor = Machine(), floor_now()
    shard_map = ShardMap("carts", "exclusive", 7, (MemberAddress("a"),), (Row(SLOTS, (0,), 5),))
    machine.kv.on_put(Put(b"pilotfish/data/shards/maps/carts", encode(shard_map)))
    machine.kv.on_put(Put(b"game/data/shards/maps/forest", b"trees", ttl_ms=60_000))
    machine.kv.on_put(Put(b"pilotfish/documents/scenes/1", b"a lost version"))
    restore.advance_state(machine, time.time() - 1)
    values = {key: record.value for key, record in machine.kv.records.items()}
    restored = decode(values.pop(b"pilotfish/data/shards/maps/carts"))
    assert restored.version == restored.rows[0].generation > floor
    assert restored.slices()[0].owners == ("a",)
    assert values == {b"game/data/shards/maps/forest": b"trees"}
