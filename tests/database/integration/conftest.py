import pytest

from tests.harness.postgres.server import PostgresServer


@pytest.fixture(scope="module")
def server():
    with PostgresServer() as running:
        yield running
