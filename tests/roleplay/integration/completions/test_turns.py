"""A backend takes a turn through the SDK."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from pilotfish import InvalidRequest, Sidecar, SidecarError, TooLarge
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions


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
    assert (reply.content, reply.status, reply.reply_to, reply.metadata["model"]) == ("I see.", "complete", question.id, "small")
    with mira.turn("ann", "Who is my sister?") as turn:
        assert turn.context.passages[0].content == "My sister is called Liv."
        assert turn.shed == ""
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
    options = {"json": {"user": user, "bytes": 1000, **said}, "headers": {"Idempotency-Key": user}, "timeout": 60, "trust_env": False}
    first, second = (httpx.post(f"http://{address}/v1/personas/mira/turns", **options).json() for _ in range(2))
    assert second["context"]["passages"] == []
    assert (first["conversation"], first["reply"]["id"]) == (second["conversation"], second["reply"]["id"])
    assert [(one.content, one.alternatives) for one in mira.history(first["conversation"])] == [("Hello", ()), ("", ())]


def test_a_refused_turn_raises_the_reason_and_stores_nothing(mira):
    with pytest.raises(TooLarge, match="metadata"), mira.turn("eve", "Hello", conversation="eve/inn", metadata={"note": "x" * 20_000}):
        pass
    assert mira.history("eve/inn") == []


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with DocumentRegions(tmp_path_factory.mktemp("regions"), "eu", "us", chat={"messages_max": 3}) as regions:
        yield regions


def take_turn(sidecar, user):
    with sidecar.persona("mira").turn(user, "Who is my sister?", conversation=f"{user}/inn") as turn:
        turn.reply.write("Liv.")
    return turn


def test_a_turn_lists_the_messages_that_retention_dropped(regions):
    eu = regions.client("eu")
    assert take_turn(eu, "fay").dropped == []
    question, _ = eu.persona("mira").history("fay/inn")
    assert take_turn(eu, "fay").dropped == [question.id]


def test_the_session_includes_a_turn_from_its_start(regions):
    eu, us = regions.client("eu"), regions.client("us")
    with eu.persona("mira").turn("gus", "Hello") as turn:
        assert eu.documents.session
        us.documents.resume(eu.documents.session)
        assert [one.content for one in us.persona("mira").history(turn.conversation)] == ["Hello", ""]


def test_a_turn_recalls_what_its_session_wrote_in_another_region(regions):
    eu, us, impatient = regions.client("eu"), regions.client("us"), regions.client("us", timeout_s=1)
    regions.cut()
    eu.persona("mira").remember("Has a sister called Liv", user="hal")
    for client in (us, impatient):
        client.documents.resume(eu.documents.session)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(take_turn, us, "hal")
        with pytest.raises(SidecarError):
            take_turn(impatient, "ivy")
        regions.heal()
        assert [one.content for one in waiting.result().context.memories] == ["Has a sister called Liv"]
