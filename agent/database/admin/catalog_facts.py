"""Gives a new shard the home shard's privileges, comments and settings, and names any difference that remains."""

from contextlib import suppress
from typing import Final, NamedTuple

import psycopg

from agent.database.admin.cluster import AdminError, Server
from agent.database.sql.quoting import verbatim

_FACTS: Final = t"SELECT * FROM pilotfish.object_facts() UNION SELECT * FROM pilotfish.role_facts()"


class _Fact(NamedTuple):
    subject: str
    text: str
    establish: str | None
    undo: str | None


def align(home: Server, server: Server) -> None:
    """Runs in the caller's transaction, which must roll back on an error."""
    missing, extra = _differences(home, server)
    conflicts = {fact for fact in extra if fact.undo is None}  # such as another value of a setting, which is not ours to overwrite
    statements = [fact.undo for fact in extra] + [fact.establish for fact in missing]
    for statement in filter(None, statements):
        with suppress(psycopg.errors.InsufficientPrivilege), server.connection.transaction():
            server.run(verbatim(statement))
    missing, extra = _differences(home, server)
    lines = [f"only on shard {home.name}: {fact.subject} {fact.text}" for fact in missing]
    lines += [f"only on shard {server.name}: {fact.subject} {fact.text}" for fact in extra | conflicts]
    if lines:
        raise AdminError("\n  ".join([f"shard {server.name} would have other rules; make these equal, then add it again:", *sorted(lines)]))


def _differences(home: Server, server: Server) -> tuple[set[_Fact], set[_Fact]]:
    """The facts that the new shard lacks, and those that only it has. Either server may have roles and extensions for other purposes."""
    wanted = {_Fact(*row) for row in home.run(_FACTS)}
    found = {_Fact(*row) for row in server.run(_FACTS)}
    shared_subjects = {fact.subject for fact in wanted & found}
    different = {fact for fact in wanted ^ found if fact.subject in shared_subjects}
    return different & wanted, different & found
