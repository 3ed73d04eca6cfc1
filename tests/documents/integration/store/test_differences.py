"""An operator learns of a row that PostgreSQL has lost, and repairs it from another region."""

import httpx
import pytest

from agent.cli.main import main
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until


def test_lost_message_is_reported_and_repaired(tmp_path, capsys):
    settings = {"compare_interval": "100ms"}
    with (
        PostgresServer() as server,
        DocumentRegions(tmp_path, "eu", "us", "us-2", postgres={"us": server.url()}, relayed=False, documents=settings) as regions,
    ):

        def command(name, *arguments):
            return main(["documents", *arguments, "--api", regions.api(name)])

        def differing():
            return [agent.metric("pilotfish_documents_differing") for agent in regions.agents.values()]

        texts = ["Any rooms?", "One left.", "I take it."]
        persona = regions.client("eu").persona("mira")
        for text in texts:
            persona.add_message("ann/inn", "ann", text)
        delete = "DELETE FROM pilotfish_documents.partition_entries WHERE position('One left.' IN data) > 0 RETURNING 1"
        wait_until(lambda: server.query(delete), "the message to replicate")
        wait_until(lambda: differing() == [1, 1, 1], "every agent to report the difference")
        assert command("eu", "status") == 1
        assert "ann/inn: entries only here 1, only at us/postgres-" in capsys.readouterr().out

        assert command("us", "repair") == 1
        assert command("eu", "repair", "--discard") == 1
        assert command("eu", "repair", "personas/unknown") == 1
        assert command("eu", "repair") == 0
        wait_until(lambda: differing() == [0, 0, 0], "the repair")
        for name in ("eu", "us"):
            assert [message.content for message in regions.client(name).persona("mira").history("ann/inn")] == texts


@pytest.mark.slow
def test_a_damaged_row_is_not_counted_as_repaired(tmp_path, capsys):
    settings = {"compare_interval": "100ms"}
    with (
        PostgresServer() as server,
        DocumentRegions(tmp_path, "eu", "us", postgres={"us": server.url()}, relayed=False, documents=settings) as regions,
    ):

        def command(*arguments):
            code = main(["documents", *arguments, "--api", regions.api("us")])
            return code, "".join(capsys.readouterr())

        def listing(after=""):
            url = f"http://{regions.api('us')}/v1/documents/notes"
            return httpx.get(url, params={"after": after, "timeout": "30s"}, timeout=60, trust_env=False).raise_for_status().json()

        regions.client("us").documents.document("notes", "ann").put({"a": 1})
        regions.agents["us"].stop()
        entries = "pilotfish_documents.partition_entries"
        copy = """jsonb_populate_record(entry, '{"item": 99, "data": "garbage"}')"""
        assert server.query(f"INSERT INTO {entries} SELECT ({copy}).* FROM {entries} entry WHERE document = 'ann' LIMIT 1 RETURNING 1")
        regions.start("us")
        regions.agents["us"].expected_errors = ("msgspec.ValidationError",)
        wait_until(lambda: "damaged or erased here 1" in command("status")[1], "the difference", interval_s=0.2)
        page = listing()
        assert page["documents"] == []

        for arguments in ((), ("notes/ann",)):
            code, output = command("repair", *arguments)
            assert code == 1 and "notes/ann" in output and "--discard" in output
            assert "documents to repair" not in output
        code, output = command("repair", "notes/ann", "--discard")
        assert code == 0 and "documents to repair: 1" in output
        wait_until(lambda: not regions.agents["us"].metric("pilotfish_documents_differing"), "the repair")
        assert [document["value"] for document in listing(page["cursor"])["documents"]] == [{"a": 1}]
