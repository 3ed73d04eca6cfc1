"""A backend takes a turn through the SDK."""

import httpx
import pytest

from pilotfish import InvalidRequest, Sidecar
from tests.harness.agent import AgentProcess


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    settings = {"api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "documents": {"data": str(tmp_path_factory.mktemp("turns"))}}
    with AgentProcess(settings) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture
def mira(address):
    with Sidecar(address, timeout_s=60) as sidecar:
        yield sidecar.persona("mira")


def test_a_turn_stores_both_messages_and_returns_the_context(mira):
    for text in ("My sister is called Liv.", "Yes", "Yes"):
        with mira.turn("ann", text, conversation="ann/inn", metadata={"model": "small"}) as turn:
            assert [(one.content, one.status) for one in mira.history("ann/inn")[-2:]] == [(text, "complete"), ("", "streaming")]
            turn.reply.write("I see.")
    question, reply = mira.history("ann/inn")[-2:]
    assert len(mira.history("ann/inn")) == 6
    assert (reply.content, reply.status, reply.reply_to, reply.metadata) == ("I see.", "complete", question.id, {"model": "small"})
    with mira.turn("ann", "Who is my sister?") as turn:
        assert turn.context.passages[0].content == "My sister is called Liv."
    assert turn.conversation.startswith("ann/") and turn.conversation != "ann/inn"


def test_an_exception_interrupts_the_reply(mira):
    with pytest.raises(ZeroDivisionError), mira.turn("bo", "Hello") as turn:  # noqa: PT012
        turn.reply.write("Wel")
        raise ZeroDivisionError
    assert [(one.content, one.status) for one in mira.history(turn.conversation)] == [("Hello", "complete"), ("Wel", "interrupted")]


def test_a_turn_stays_in_its_users_conversations(mira):
    with pytest.raises(InvalidRequest, match="conversation"), mira.turn("cy", "Hello", conversation="ann/inn"):
        pass


@pytest.mark.parametrize("said", [{"question": "Hello"}, {"messages": [{"role": "user", "content": "Hello"}]}])
def test_a_repeated_request_stores_the_turn_once(address, mira, said):
    user = f"dee-{next(iter(said))}"
    options = {"json": {"user": user, **said}, "headers": {"Idempotency-Key": user}, "timeout": 60, "trust_env": False}
    first, second = (httpx.post(f"http://{address}/v1/personas/mira/turns", **options).json() for _ in range(2))
    assert (first["conversation"], first["reply"]["id"]) == (second["conversation"], second["reply"]["id"])
    assert [(one.content, one.alternatives) for one in mira.history(first["conversation"])] == [("Hello", ()), ("", ())]
