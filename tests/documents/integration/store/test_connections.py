"""A connection to PostgreSQL: its deadline, its choice of host, and its credentials."""

import pytest

from agent.documents.storage import postgres
from agent.documents.storage.database import ConfigurationError, StorageError
from agent.documents.storage.postgres import PostgresDatabase
from tests.harness.net.slow_link import SlowLink
from tests.harness.postgres.server import PostgresServer


@pytest.fixture(scope="module")
def server():
    with PostgresServer() as server:
        yield server


def test_hung_host_misses_the_deadline_and_is_tried_last(server, monkeypatch):
    monkeypatch.setattr(postgres, "DEADLINE_S", 0.3)
    with SlowLink(("127.0.0.1", server.port)) as link:
        database = PostgresDatabase(f"postgresql://postgres:secret@{link.address},127.0.0.1:{server.port}/postgres?connect_timeout=60")
        database.connect()
        database.set_patience(patient=False)
        link.stall()
        with pytest.raises(StorageError, match=r"did not answer within 0\.3 s"):
            database.query("SELECT 1")
        database.close()
        database.check_reachable()
        assert link.accepted == 1


def test_each_connection_reads_the_password_file(server, tmp_path):
    path = tmp_path / "password"
    database = PostgresDatabase(f"postgresql://app@127.0.0.1:{server.port}/postgres", str(path))
    with pytest.raises(ConfigurationError, match="password_file cannot be read"):
        database.connect()
    server.query("CREATE ROLE app LOGIN PASSWORD 'it''s first'")
    path.write_bytes(b"\xef\xbb\xbfit's first\r\n")
    database.check_reachable()
    server.query("ALTER ROLE app PASSWORD 'second'")
    with pytest.raises(ConfigurationError, match="authentication failed"):
        database.check_reachable()
    path.write_text("second")
    database.check_reachable()
    path.write_text("host=127.0.0.1 user=app password=second")
    database.check_reachable()
    path.write_text(server.url())
    database.connect()
    assert database.query("SELECT current_user::text") == [("postgres",)]
    database.close()
