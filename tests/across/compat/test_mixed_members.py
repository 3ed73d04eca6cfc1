"""A released region turns on `access.members` one agent at a time, and its application and tokens keep working."""

import pytest

from pilotfish import AccessDenied
from tests.across.compat.builds import CURRENT, Agent
from tests.across.integration.access.test_members import GAME, GRANTS, PRIVATE, read_as_user
from tests.harness.members import GuardedRegions
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def test_members_are_enforced_through_a_rolling_upgrade(release, tmp_path):
    class Mixed(GuardedRegions):
        def start(self, name):
            self.agents[name] = self.enter_context(Agent(CURRENT if self.mode else release, self.config(name)))

    def roll(mode, names):
        region.mode = mode
        for name in names:
            region.agents[name].stop()
            region.start(name)
            region.wait_connected()
            game = region.client(GAME)
            text = f"{name} is {mode}"
            game.persona("mira").add_message("ann/inn", "ann", text)
            for token in (first_token, game.user_token("ann", conversations={"mira": "read"})):
                wait_until(lambda token=token, text=text: text in read_as_user(region, token), "the message", interval_s=0.2)

    def write_without_grant():
        region.client(GAME).persona("other").add_message("ann/inn", "ann", PRIVATE)

    with Mixed(tmp_path, "eu", "eu-2", GAME, grants=GRANTS, mode="") as region:
        first_token = region.client(GAME).user_token("ann", conversations={"mira": "read"})
        roll("permissive", ["eu-2", "eu", GAME])
        write_without_grant()
        wait_until(lambda: any("personas/other/" in record["reason"] for record in region.records("would_deny")), "the warning")
        assert "permissive" in str(region.agents["eu"].get("/status")["exposures"])
        roll("strict", ["eu", GAME, "eu-2"])
        assert "exposures" not in region.agents["eu"].get("/status")
        with pytest.raises(AccessDenied):
            write_without_grant()
