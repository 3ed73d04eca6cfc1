import pytest

from agent.consensus.machine.commands import LeaseGrant
from agent.consensus.machine.envelope import encode_command, seal
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.shared import NEVER_MS
from agent.consensus.machine.ticks import next_tick_ms
from agent.consensus.replica.log import COMMAND, Entry


def test_store_without_leases_needs_no_tick():
    assert next_tick_ms(Machine()) == NEVER_MS


@pytest.mark.parametrize(("ttl_ms", "tick_ms"), [(300, 300), (10_000, 1_000), (60_000, 3_000), (86_400_000, 10_000)])
def test_tick_is_due_after_a_small_part_of_the_next_lease(ttl_ms, tick_ms):
    machine = Machine()
    machine.apply(Entry(1, 1, COMMAND, seal(500, 0, 0, 0, encode_command(LeaseGrant(ttl_ms)))))
    assert next_tick_ms(machine) == 500 + tick_ms
