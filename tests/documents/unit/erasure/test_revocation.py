"""A user token cannot write once its user has been erased."""

import asyncio

import pytest
from msgspec.msgpack import decode, encode

from agent.documents.crdt.editor import EditError
from agent.documents.subjects.revocation import Issued, guard_of, refuse_revoked, token_user
from agent.runtime.api.errors import ApiError
from agent.runtime.api.user_request import TOKEN_PARAMETER
from tests.documents.unit.erasure.stores import HOME, request_erasure, run
from tests.roleplay.unit.browser.requests import call_of, refused

BACKEND = call_of("POST hall").plan


def plan_of(user, issued_at):
    return call_of(f"POST hall?user_token={issued_at}/{user}").plan


def test_the_parameter_names_the_user_and_the_time():
    assert Issued("ann", 12.5) == decode(encode(["ann", 12.5]), type=Issued)
    assert token_user(plan_of("ann", 12.5)) == "ann"
    with refused(400):
        token_user(call_of(f"POST personas/mira/messages?{TOKEN_PARAMETER}=ann").plan)


def test_a_backends_request_is_not_checked(agent):
    assert token_user(BACKEND) == ""
    assert guard_of(BACKEND) is None
    agent.lose_owners(10)
    agent.run(refuse_revoked(agent.owners, BACKEND))
    assert agent.took_s < 0.1


def test_a_document_refuses_only_the_tokens_from_before_the_erasure(node):
    request_erasure(node)
    now = node.world.now

    def is_refused(user, issued_at):
        try:
            guard_of(plan_of(user, issued_at))(node.store.replica(HOME))
        except EditError as error:
            return error.code == "token_revoked"
        return False

    assert run(node, lambda: is_refused("ann", now - 1)) is True
    assert run(node, lambda: is_refused("ann", now + 1)) is False
    assert run(node, lambda: is_refused("bob", now - 1)) is False


def test_other_writes_refuse_a_token_from_before_the_erasure(agent, node):
    request_erasure(node)
    agent.run(refuse_revoked(agent.owners, plan_of("ann", node.world.now + 1)))
    agent.lose_owners(1.1)
    with refused(401) as raised:
        agent.run(refuse_revoked(agent.owners, plan_of("ann", node.world.now - 1)))
    assert raised.value.code == "token_revoked"


@pytest.mark.parametrize("code", ["storage_unavailable", "unauthenticated"])
def test_a_write_goes_ahead_if_the_check_fails(agent, node, code):
    request_erasure(node)
    agent.owners.errors = {"token.check": ApiError(503, code, "failed")}
    assert agent.run(refuse_revoked(agent.owners, plan_of("ann", 1.0))) is None


def test_a_check_that_hangs_leaves_the_write_most_of_its_time(agent, monkeypatch):
    monkeypatch.setattr(agent.owners, "call", lambda *arguments: asyncio.sleep(60))
    plan = plan_of("ann", 1.0)
    agent.run(refuse_revoked(agent.owners, plan))
    assert agent.took_s < plan.timeout_s / 2
