"""Finds the value that a session keeps, when a transaction has run code that may change a setting on several shards.

PostgreSQL does not report whether code has set a value for the session or only locally. After the commit, though, each server has the
last value that was set there for the session. So the session keeps the latest change that has outlasted the commit on its server.

A local change to the session's old value would seem to outlast it too. So before a further server may change a custom setting, a marker
replaces the session's value there, hidden by a local one.
"""

from collections import deque
from string.templatelib import Template
from typing import Final, NamedTuple

from agent.database.postgres.connection import ServerConnection
from agent.database.sql.quoting import render, text_array

_CHANGES_MAX: Final = 4096
_MARKER: Final = "pilotfish: not set on this shard"


def _mark_sql(names: list[str]) -> Template:
    # An extension's setting has a type, which the marker may not fit. Only a custom one is hidden from SHOW ALL.
    return t"""SELECT pg_catalog.set_config(name, value, true)
        FROM pg_catalog.unnest({text_array(names):q}) name, pg_catalog.current_setting(name, true) value
        WHERE CASE WHEN value IS NOT NULL AND 'NO_SHOW_ALL' = ANY (pg_catalog.pg_settings_get_flags(name))
        THEN pg_catalog.set_config(name, {_MARKER}, false) IS NOT NULL END"""


class _Change(NamedTuple):
    number: int
    name: str
    server: ServerConnection
    value: str | None


class SettingChanges:
    """One transaction's changes that may last for the session."""

    def __init__(self) -> None:
        self.position = 0
        """The number of changes so far, for `roll_back`."""
        self.servers: dict[str, dict[ServerConnection, int]] = {}
        """For each setting, the servers that may have changed it, with the number of their first change."""
        self._recent: deque[_Change] = deque(maxlen=_CHANGES_MAX)

    def add(self, name: str, server: ServerConnection, value: str | None) -> None:
        server.settings = None
        self.servers.setdefault(name, {}).setdefault(server, self.position)
        self._recent.append(_Change(self.position, name, server, value))
        self.position += 1

    def roll_back(self, position: int) -> None:
        while self._recent and self._recent[-1].number >= position:
            self._recent.pop()
        for name, servers in list(self.servers.items()):
            self.servers[name] = {server: first for server, first in servers.items() if first < position}
            if not self.servers[name]:
                del self.servers[name]

    def are_all_on(self, server: ServerConnection) -> bool:
        return all(servers.keys() == {server} for servers in self.servers.values())

    async def mark(self, server: ServerConnection) -> None:
        """Prepare a server to run code that may change what other servers have changed."""
        names = [name for name, servers in self.servers.items() if "." in name and server not in servers]
        for name in names:
            self.add(name, server, None)
        if names:
            await server.execute(render(_mark_sql(names)).encode())

    def session_value(self, name: str, committed: dict[ServerConnection, str]) -> str | None:
        """`committed` has the setting's value on each of its servers after the commit."""
        values = {server: value for server, value in committed.items() if value != _MARKER}
        if len(set(values.values())) > 1:
            for change in reversed(self._recent):
                if change.name == name and change.server in values and values[change.server] == change.value:
                    return change.value
        return next(reversed(values.values()), None)
