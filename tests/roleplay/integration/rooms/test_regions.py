"""Rooms across partitions and restarts."""

import pytest

from pilotfish import InvalidRequest, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until


def test_regions_converge_after_a_partition(yjs, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        yjs.join(regions.api("eu"), "tavern", "eu")
        yjs.run("eu.text.insert(0, 'the old inn'); eu.awareness.setLocalState({name: 'Ranger'})")
        yjs.join(regions.api("us"), "tavern", "us", "neighbour")
        yjs.expect("[us.text, us.names()]", ["the old inn", ["Ranger"]])
        regions.cut()
        yjs.run("eu.text.delete(4, 4); us.text.insert(11, ' burns 🔥')")
        yjs.expect("[eu.text, neighbour.text]", ["the inn", "the old inn burns 🔥"])
        regions.heal()
        yjs.expect("[eu.text, us.text, neighbour.text]", ["the inn burns 🔥"] * 3)
        yjs.run("eu.provider.destroy()")
        yjs.expect("us.names()", [])


@pytest.fixture
def config(tmp_path_factory):
    folder = tmp_path_factory.mktemp("r")
    return {"api": {"listen": f"unix:{folder}/api"}, "documents": {"data": str(folder / "data")}}


def test_restricted_region_refuses_rooms(config):
    config["documents"]["collections"] = {"rooms": {"regions": ["eu"]}}
    with AgentProcess({**config, "agent": {"region": "us"}}), Sidecar(config["api"]["listen"], timeout_s=60) as sidecar:
        room = sidecar.rooms.join("tavern")
        with pytest.raises(InvalidRequest, match="restricted to eu"):
            room.__enter__()


def test_flushed_and_offline_edits_survive_a_kill(config):
    with AgentProcess(config) as first, Sidecar(config["api"]["listen"], timeout_s=60) as sidecar:
        with sidecar.rooms.join("left") as left:
            left.append_text("text", "flushed")
        with sidecar.rooms.join("open") as room:
            first.kill()
            wait_until(lambda: not room.is_connected, "the disconnection")
            room.append_text("text", "offline")
            with AgentProcess(config):
                room.flush()
                with sidecar.rooms.join("left") as left, sidecar.rooms.join("open") as other:
                    assert (left.text("text"), other.text("text")) == ("flushed", "offline")


@pytest.mark.slow
def test_rooms_span_postgres_and_sqlite_agents(yjs, tmp_path):
    with PostgresServer() as server, DocumentRegions(tmp_path, "eu", "eu-2", "us", postgres={"eu": server.url()}) as regions:
        for client, agent in zip("abc", regions.agents, strict=True):
            yjs.join(regions.api(agent), "tavern", client)
            yjs.run(f"{client}.awareness.setLocalState({{name: '{client}'}})")
        for round in range(1, 8):  # enough for concurrent snapshots
            yjs.run("for (const client of [a, b, c]) client.text.insert(0, '🐉'.repeat(1000))")
            yjs.expect("[a, b, c].map((client) => client.text.length)", [6000 * round] * 3)
        yjs.expect("[a, b, c].map((client) => [client.names().join(''), client.closes])", [["abc", []]] * 3)


@pytest.mark.slow
def test_a_global_scene_passes_turns_between_regions(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", strong=True) as regions:
        eu, us = (regions.enter_context(Sidecar(regions.api(name), timeout_s=60, scope="global")).scene("duel") for name in ("eu", "us"))
        eu.set_turns(["ranger", "bard"], turn_s=600)
        eu.act("ranger", "draws")
        us.act("bard", "sings", turn=us.wait_for_turn("bard"))
        assert [event.data for event in eu.history(after=1)] == ["draws", "sings"]
        started = eu.set_turns(["ranger"], turn_s=2)
        assert next(us.events(after=started.sequence)).kind == "timeout"


@pytest.mark.slow
def test_an_edit_that_others_have_seen_survives_its_agent(yjs, tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-a-client", "eu-b-client", relayed=False) as region:
        yjs.join(region.api("eu-a-client"), "tavern", "author")
        yjs.join(region.api("eu-b-client"), "tavern", "reader")
        for text in ("a", "ab", "abc"):
            yjs.run(f"author.text.insert(author.text.length, '{text[-1]}')")
            yjs.expect("reader.text", text)
        region.agents["eu-a-client"].kill()
        yjs.join(region.api("eu"), "tavern", "newcomer")
        yjs.expect("newcomer.text", "abc")
