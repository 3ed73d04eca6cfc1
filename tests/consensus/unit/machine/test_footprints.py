"""Only commands that cannot be rejected may be acknowledged before execution."""

import pytest
from msgspec import Struct

from agent.consensus.machine.commands import EQUAL, VERSION, Check, CounterAdd, Delete, Put
from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.footprints import blind_keys_in
from tests.consensus.unit.machine.rig import Rig

LIMITS = Limits(key_bytes=8, value_bytes=16)


@pytest.mark.parametrize(
    ("command", "blind"),
    [
        (Put(b"k" * 8, b"v" * 16), True),
        (Put(b"k" * 9, b"v"), False),
        (Put(b"k", b"v" * 17), False),
        (Put(b"", b"v"), False),
        (Put(b"k", b"v", checks=(Check(VERSION, EQUAL, 7),)), False),
        (Put(b"k", b"v", lease=5), False),
        (CounterAdd(b"c" * 8, 1, False), True),
        (CounterAdd(b"c" * 9, 1, False), False),
        (CounterAdd(b"", 1, False), False),
        (CounterAdd(b"c", 1, True), False),
        (Delete(b"k"), False),
    ],
)
def test_only_infallible_commands_are_blind(command: Struct, blind: bool) -> None:
    rig = Rig(LIMITS)
    machine = rig.machine
    assert (blind_keys_in(machine.registry, machine.shared.limits, encode_command(command)) is not None) == blind
    assert not blind or not rig.do(command).error
