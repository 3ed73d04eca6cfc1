"""An agent of the last release whose personas are not spread keeps this one from starting."""

import httpx
import pytest

from tests.across.compat.builds import CURRENT, Agent, last_release
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until

KEEP_FIRST_LAYOUT = """
import sys
from agent.roleplay.chat.personas.layout import PersonaLayout
from agent.cli.main import main

async def stay(self):
    pass

PersonaLayout.spread_if_unused = stay
sys.exit(main(sys.argv[sys.argv.index("-m") + 2 :]))
"""


def released(regions, name):
    release = last_release()
    return Agent(release, regions.config(name), wrapper=(str(release.python), "-c", KEEP_FIRST_LAYOUT))


def texts(client, conversation):
    return [message.content for message in client.persona("mira").history(conversation)]


def spread(agent):
    """It fails until every replica has reported."""
    return httpx.post(f"http://{agent.api}/v1/documents", json={"format": 2, "personas": "by_user"}, trust_env=False).is_success


def test_the_upgrade_waits_until_personas_are_spread(tmp_path):
    regions = DocumentRegions(tmp_path, "eu", "us", relayed=False)
    with released(regions, "eu") as old, regions.client("eu") as eu, regions.client("us") as us:
        with released(regions, "us"):
            eu.persona("mira").add_message("ann/1", "ann", "Hello")
            wait_until(lambda: texts(us, "ann/1"), "replication")
        with pytest.raises(AssertionError, match=r"eu/eu; return this agent to 0\.8\.0 and run `pilotfish documents spread-personas`"):
            Agent(CURRENT, regions.config("us")).start()
        with released(regions, "us") as other:
            assert [agent.get("/status")["documents"]["personas"] for agent in (old, other)] == ["by_persona"] * 2
            wait_until(lambda: spread(old), "spreading to begin")
        with Agent(CURRENT, regions.config("us")):
            us.persona("mira").add_message("ann/1", "ann", "Again")
            wait_until(lambda: texts(eu, "ann/1") == texts(us, "ann/1") == ["Hello", "Again"], "both releases to agree")


def test_a_new_replica_exits_once_it_has_received_such_personas(tmp_path):
    regions = DocumentRegions(tmp_path, "eu", "us", relayed=False)
    with released(regions, "eu") as old, regions.client("eu") as eu:
        eu.persona("mira").add_message("ann/1", "ann", "Hello")
        with Agent(CURRENT, regions.config("us")) as new:
            assert "spread-personas" in wait_until(lambda: new.event("cannot start"), "the refusal")["error"]
            assert new.process.wait(60) == 2
        assert (old.get("/status")["documents"]["personas"], texts(eu, "ann/1")) == ("by_persona", ["Hello"])
