"""An operator learns of a row that PostgreSQL has lost, and repairs it from another region."""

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
