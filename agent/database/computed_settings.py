"""Finds the settings that code has changed under names which the router cannot read in it, by comparing their values before and after.

PostgreSQL lists its own settings, but not custom ones. For those, the router tries the names that the session has set, that the schema
reads, and that the statement mentions.
"""

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from agent.database.postgres.connection import ServerConnection
from agent.database.sql.effects import ANY_NAME, possible_names
from agent.database.sql.plan import Arguments, StatementPlan
from agent.database.sql.quoting import render, text_array
from agent.database.transaction import Transaction

_ARGUMENT_BYTES_MAX: Final = 4096
"""How much of each argument is searched for names."""
_CUSTOM_NAME: Final = re.compile(r"\w+(\.\w+)+")
_ORDER: Final = {"session_authorization": -1, "role": 1}
"""A new session user resets the role, and a new role may lack the right to change the other settings."""


def is_needed(plan: StatementPlan) -> bool:
    return any(source.constant == ANY_NAME.encode() for source in plan.settings)


async def remember(transaction: Transaction, plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> None:
    """Record the values with which the statement starts."""
    if is_needed(plan):
        transaction.earlier_settings[server] = await read_values(transaction, plan, arguments, server)


async def changed(transaction: Transaction, plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> list[str]:
    """The names to follow, in the order in which to set them. Without earlier values, these are all custom settings."""
    values = await read_values(transaction, plan, arguments, server)
    earlier = transaction.earlier_settings.pop(server, None)
    if earlier is None:
        return [name for name in values if "." in name]
    names = {name for name, _ in values.items() ^ earlier.items()}
    names.update(name for name in transaction.local_settings() if "." in name)  # the same value may now last for the session
    return in_order(names)


def in_order(names: Iterable[str]) -> list[str]:
    return sorted(names, key=lambda name: (_ORDER.get(name, 0), name))


async def read_values(transaction: Transaction, plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> dict[str, str]:
    planned = {source.constant.decode() for source in plan.settings if source.constant}
    text = b" ".join(value[:_ARGUMENT_BYTES_MAX] for value in arguments.values if value).decode(errors="replace")
    names = possible_names(text, planned) | transaction.plans.table.map.schema.read_settings | transaction.setting_names()
    names.update(name.removeprefix(ANY_NAME) for name in planned)
    custom = sorted(filter(_CUSTOM_NAME.fullmatch, names))
    wanted = text_array([*_ORDER, *custom])
    query = t"""SELECT pg_catalog.json_object_agg(pg_catalog.lower(name), value) FROM (
        SELECT name FROM pg_catalog.pg_settings WHERE source = 'session'
        UNION SELECT pg_catalog.unnest({wanted:q})) names, pg_catalog.current_setting(name, true) value WHERE value IS NOT NULL"""
    document = await server.execute(render(query).encode())
    return msgspec.json.decode(document or b"{}", type=dict[str, str])
