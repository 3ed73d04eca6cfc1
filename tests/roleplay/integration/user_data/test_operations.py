"""No operation, through any interface, shows or changes Ann's data for a caller who is nobody, Bob, or named like her persona."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.across.integration.typescript.conftest import application as application
from tests.roleplay.integration.user_data import interfaces, operations
from tests.roleplay.integration.user_data.operations import Unnamed
from tests.roleplay.integration.user_data.world import SECRET, World


class Interface(NamedTuple):
    table: dict[str, operations.Row]
    others: dict[str, str]
    operations: Callable
    call: Callable


INTERFACES = {
    "http": Interface(operations.HTTP, operations.HTTP_OTHERS, interfaces.http_operations, interfaces.call_http),
    "tokens": Interface(operations.HTTP, operations.HTTP_OTHERS, interfaces.http_operations, interfaces.call_with_token),
    "python": Interface(operations.SDK, operations.SDK_OTHERS, interfaces.python_operations, interfaces.call_python),
    "typescript": Interface(operations.SDK, operations.SDK_OTHERS, interfaces.typescript_operations, interfaces.call_typescript),
    "adapters": Interface(operations.ADAPTERS, operations.ADAPTERS_OTHERS, interfaces.adapter_operations, interfaces.call_adapters),
    "manager": Interface(operations.MANAGER, operations.MANAGER_OTHERS, interfaces.manager_operations, interfaces.call_manager),
    "cli": Interface(operations.CLI, operations.CLI_OTHERS, interfaces.cli_operations, interfaces.call_cli),
}
NAMES = [pytest.param(name, marks=pytest.mark.slow) if name == "typescript" else name for name in INTERFACES]
"""The TypeScript SDK must be built first."""
UNFIT_FOR_A_NAMESAKE = {
    "POST chat/completions",
    "POST responses",
    "POST messages",
    "POST personas/PERSONA/turns",
    "persona.turn",
    "documents import-chats",
}
"""They tell a chat's two sides apart by name, so they may refuse a user who is named like the persona."""


@pytest.fixture(scope="module")
def world(tmp_path_factory, request):
    with World(tmp_path_factory.mktemp("user_data")) as world:
        world.application = lambda: request.getfixturevalue("application")
        yield world


@pytest.mark.parametrize("name", [name for name in NAMES if name != "tokens"])
def test_the_table_has_every_operation(world, name):
    interface = INTERFACES[name]
    others = " ".join(interface.others.values()).split()
    found = interface.operations(world)
    if name == "http":
        listed = {"GET documents", "POST conversations"}  # the replica's status, and a made-up name
        listed |= set(map(interfaces.http_name, interface.table))
        found = {one for one in found if not any(f"{one.split()[1]}/".startswith(f"{start}/") for start in others)}
        assert found == listed
    else:
        listed = {row.replace("own_persona", "persona").replace(" ", ".") for row in interface.table}
        assert found & listed and not found - listed - set(others)


@pytest.mark.parametrize("caller", ["nobody", "another user", "namesake"])
@pytest.mark.parametrize("name", NAMES)
def test_no_operation_shows_or_changes_another_users_data(world, name, caller):
    interface = INTERFACES[name]
    persona = f"mira-{name}"
    user = {"nobody": None, "another user": f"bob-{name}", "namesake": persona}[caller]
    world.give_secrets("ann", persona)
    if user is not None:
        world.give_secrets(user, persona)
    before = world.of_ann(persona)

    outcomes = {}
    for operation, outcome in interface.call(world, interface.table, user, persona):
        outcomes[operation] = outcome
        assert SECRET not in outcome.shown, operation
    assert world.of_ann(persona) == before

    refused = {operation: outcome.shown for operation, outcome in outcomes.items() if outcome.is_refused}
    if user is None:
        accepted = {operation: outcome.shown for operation, outcome in outcomes.items() if not outcome.is_refused}
        assert not {operation: shown for operation, shown in accepted.items() if interface.table[operation].unnamed is Unnamed.REFUSED}
    elif name != "tokens":  # the rows are valid, and the secrets can be found
        excused = UNFIT_FOR_A_NAMESAKE if caller == "namesake" else set()
        assert not {operation: shown for operation, shown in refused.items() if operation not in excused}
        assert any(f"secret of {user}" in outcome.shown for outcome in outcomes.values())
