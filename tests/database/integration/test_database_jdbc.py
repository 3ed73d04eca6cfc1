"""Function calls of real pgjdbc must give the same results through the router as on one unsharded server."""

import os
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program

DRIVER = Path(os.environ.get("PGJDBC", "/usr/share/java/postgresql.jar"))
COUNT = "SELECT count(*) FROM messages WHERE owner = who"
SCHEMA = f"""
CREATE TABLE messages (owner int NOT NULL, body text);
CREATE FUNCTION sent(who int) RETURNS bigint STABLE LANGUAGE sql AS '{COUNT}';
CREATE FUNCTION sent_plus(who int, more int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT more + ({COUNT})';
CREATE FUNCTION plus_sent(more int, who int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT more + ({COUNT})';
CREATE FUNCTION bodies(who int) RETURNS SETOF text STABLE LANGUAGE sql AS 'SELECT body FROM messages WHERE owner = who ORDER BY 1';
CREATE FUNCTION out_last(who int, OUT total bigint) STABLE LANGUAGE sql AS '{COUNT}';
CREATE FUNCTION out_first(OUT total bigint, who int) STABLE LANGUAGE sql AS '{COUNT}';
CREATE FUNCTION post(who int) RETURNS bigint LANGUAGE sql AS 'INSERT INTO messages (owner) VALUES (who); {COUNT}';
CREATE PROCEDURE touch(who int) LANGUAGE sql AS 'INSERT INTO messages (owner) VALUES (who)';
CREATE PROCEDURE counted(INOUT total bigint, who int) LANGUAGE sql AS '{COUNT}';
"""
ROWS = "INSERT INTO messages SELECT owner, 'line ' || line FROM generate_series(1, 7) owner, generate_series(1, owner) line"
REFUSED = ("output first", "procedure with output")
"""Their key follows an output parameter."""
OPTIONS = ["", "escapeSyntaxCallMode=callIfNoReturn", "preferQueryMode=simple", "prepareThreshold=0"]


def results(url):
    parts = urlsplit(url)
    base = f"jdbc:postgresql://{parts.hostname}:{parts.port}{parts.path}?user={parts.username}&password={parts.password}&"
    command = [require_program("java"), "-cp", DRIVER, Path(__file__).with_name("Calls.java"), *(base + option for option in OPTIONS)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    return dict(line.split(": ") for line in done.stdout.splitlines())


@pytest.mark.slow
def test_calls_in_every_syntax_match_an_unsharded_server(server, tmp_path):
    require_program("javac")
    if not DRIVER.exists():
        pytest.skip("pgjdbc is not installed: run `make test-tools-slow`")
    plain_url = server.create_database("jdbc")
    server.query(SCHEMA + ROWS, database="jdbc")
    expected = results(plain_url)
    assert expected["0 result 3"] == "3"
    database = ShardedDatabase(tmp_path, dict.fromkeys("abc", server), tables={"messages": {"key": "owner"}}).init(SCHEMA, buckets=4)
    with database.router() as router, router.connect() as connection:
        connection.execute(ROWS)
        info = connection.info
        found = results(f"postgresql://{info.user}:{info.password}@{info.host}:{info.port}/{info.dbname}")
    expected |= {name: "error 0A000" for name in expected if any(call in name for call in REFUSED)}
    differences = [f"{name}: {result}, not {expected[name]}" for name, result in found.items() if result != expected[name]]
    assert not differences, "\n".join(differences)
