"""Every grant of a user token against every route and method. A new grant or route fails here until the tables describe it."""

from typing import NamedTuple

import pytest

from agent.runtime.api.user_grant import UserGrant
from tests.roleplay.integration.browser.test_user_tokens import KINDS, OPEN_ROUTES, REQUESTS, agent, browser, http_client, sidecar, user

__all__ = ["agent", "browser", "http_client", "sidecar", "user"]

GRANTS = [field for field in UserGrant.__struct_fields__ if field not in ("user", "name", "api_key", "manage_memory", "plan")]
FLAGS = [field for field in GRANTS if getattr(UserGrant(user="ann"), field) is False]
RESOURCES = KINDS | {"conversations_by_prefix": "in", "memories_by_prefix": "in", "group_chats": "inn/party"}
"""For each grant that is not a flag, a name that covers the requests."""


class Request(NamedTuple):
    needs: set[str]
    """Rights, as `rights_of` names them. The token must have all of them."""
    line: str
    body: object = None


def requests():
    imported = {"messages": [{"id": "old", "author": "inn", "content": "Welcome", "time": 5}]}
    yield Request({"write conversations", "imports"}, "POST personas/inn/import?conversation=USER/1", imported)
    yield Request({"read memories", "lore"}, "POST personas/inn/recall", {"lore": True})
    yield Request({"any chat"}, "GET users/USER/conversations")
    yield Request({"any chat"}, "GET users/USER/messages?query=hi")
    yield Request({"backend"}, "POST personas/inn/import?conversation=party", imported)
    for kind, access, line, body in REQUESTS:
        yield Request({f"{access} {kind}".strip()}, line, body)
        if kind == "conversations" and "USER/1" in f"{line}{body}":
            yield in_group_chat(access, line, body)


def in_group_chat(access, line, body):
    """The same request, for the member's own message. No member may change the conversation itself."""
    needs = "backend" if "/conversations" in line else f"{access} group_chats"
    line = line.replace("USER/1", "party").replace("id=m", "id=USER/m")
    names = {"conversation": "party", "id": "USER/m", "selected": "USER/m"}
    if body is not None:
        body = {field: names.get(field, value) for field, value in body.items()}
    return Request({needs}, line, body)


def rights_of(grants):
    for field, value in grants.items():
        if field in FLAGS:
            yield field
            continue
        kind = field.removesuffix("_by_prefix")
        if kind in ("conversations", "group_chats"):
            yield "any chat"
        if access := value.get(RESOURCES[field]):
            yield f"read {kind}"
            yield f"{access} {kind}"


def granting(fields, access, suffix=""):
    return {field: True if field in FLAGS else {RESOURCES[field] + suffix: access} for field in fields}


def tokens():
    yield pytest.param({}, id="nothing")
    yield pytest.param(granting(GRANTS, "read"), id="everything-read")
    yield pytest.param(granting(GRANTS, "write"), id="everything-write")
    yield pytest.param(granting(GRANTS, "write", suffix="2"), id="other-names")
    for field in GRANTS:
        yield pytest.param(granting([field], "write"), id=f"only-{field}")
        if field not in FLAGS:
            yield pytest.param(granting([field], "read"), id=f"only-{field}-read")
        if not field.endswith("_by_prefix"):
            others = [other for other in GRANTS if other.removesuffix("_by_prefix") != field]
            yield pytest.param(granting(others, "write"), id=f"without-{field}")


@pytest.mark.parametrize("grants", list(tokens()))
def test_a_token_allows_exactly_what_it_grants(sidecar, browser, user, grants):
    rights = set(rights_of(grants))
    token = sidecar.user_token(user, **grants)
    for needs, line, body in requests():
        response = browser(token, line, body, owner=user)
        # An allowed request may find no message, or come out of turn.
        expected = (200, 404, 409) if needs <= rights else (403,)
        assert response.status_code in expected, (line, body, response.text)


def route_of(line):
    method, target = line.split()
    resource, *segments = target.partition("?")[0].split("/")
    actions = [] if resource == "documents" else segments[1:]
    shape = "/".join(["{name}", *actions]) if segments else ""
    return method, resource, shape


def test_the_requests_cover_every_route():
    # test_completions.py has their grants.
    completions = {("POST", "chat/completions", ""), ("GET", "models", ""), ("GET", "models", "{name}")}
    completions |= {("POST", name, "") for name in ("responses", "messages", "conversations", "completions")}
    # And test_memory_page.py has those of these.
    completions |= {route for route in OPEN_ROUTES if route[1] == "memory"}
    cells = {("GET", "users", "{name}/cell")}  # in cells/test_routing.py
    assert {route_of(request.line) for request in requests()} == OPEN_ROUTES - completions - cells


def test_every_grant_opens_a_request():
    needed = {right for request in requests() for right in request.needs}
    assert set(rights_of(granting(GRANTS, "write"))) == needed - {"backend"}


def test_other_methods_are_refused(sidecar, browser, user):
    token = sidecar.user_token(user, **granting(GRANTS, "write"))
    for target in sorted({request.line.split()[1] for request in requests()}):
        for method in ("GET", "PUT", "POST", "PATCH", "DELETE"):
            line = f"{method} {target}"
            if route_of(line) not in OPEN_ROUTES:
                assert browser(token, line, owner=user).status_code == 403, line
