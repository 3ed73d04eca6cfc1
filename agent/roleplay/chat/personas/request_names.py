"""The persona and the ID that a request names."""

import secrets

from agent.documents.interface.routes import path_name
from agent.documents.keys import check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad


def new_id(call: Call) -> str:
    """An ID for the memory or message that the request creates. A retry gets the same one."""
    return call.plan.sender.idempotency or secrets.token_hex(12)


def required_id(call: Call, expected: str) -> str:
    if not (found := call.plan.text("id")):
        raise bad("id", found, expected)
    return found


def persona_name(call: Call) -> str:
    name = check_name("persona", path_name(call))
    if "/" in name:
        raise bad("persona", name, "a name without a slash")
    return name


def check_owner(conversation: str, user: str) -> None:
    """Refuse a conversation that is named for a user with a slash: `acme/cy/inn` belongs to `acme`, whose prompts would quote it."""
    if "/" in user and f"{conversation}/".startswith(f"{user}/"):
        raise bad("user", user, "a name without a slash, since a conversation belongs to the user before its first slash")


def optional_user(call: Call) -> str:
    """Return the `user` of a listing, or an empty string. A blank one is refused, or a missing variable would list every user's data.

    Beside `all_users`, which is how the Python SDK of 0.9 sends every listing, it counts as absent.
    """
    user = call.plan.text("user")
    is_absent = "user" not in call.plan.parameters or (not user and "all_users" in call.plan.parameters)
    return "" if is_absent else check_name("user", user)
