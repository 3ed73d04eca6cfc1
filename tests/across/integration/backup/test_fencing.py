"""A restore drops only the system keys that it has outdated."""

import time

from agent.backup import restore
from agent.consensus.hierarchy.core.part import regional_registry
from agent.consensus.machine.commands import Put
from agent.consensus.machine.machine import Machine
from agent.consensus.state import retired_regions
from agent.roleplay.scenes.documents import HOME_KEY


def test_a_restore_forgets_versions_but_keeps_the_scenes_home_and_retired_regions():
    machine = Machine(regional_registry())
    kept = {HOME_KEY, retired_regions.PREFIX + b"us"}
    for key in (*kept, b"pilotfish/documents/players/7"):
        assert not machine.kv.on_put(Put(key, b"value")).error
    restore.advance_state(machine, time.time() - 60)
    assert set(machine.kv.records) == kept
