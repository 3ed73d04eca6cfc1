"""Streamed replies: tokens, resuming, stopping, and writers or owners that die."""

import asyncio
import threading
from contextlib import ExitStack, suppress
from itertools import count

import httpx
import pytest

from agent.roleplay.chat.conversations.stored_message import SILENCE_S
from agent.roleplay.chat.personas.model import MESSAGE_LENGTH_MAX
from pilotfish import Conflict, NotFound, Sidecar, TooLarge
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path_factory.mktemp("replies"))}}) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture(scope="module")
def sidecar(api):
    with Sidecar(api, timeout_s=30) as client:
        yield client


@pytest.fixture
def mira(sidecar, request):
    return sidecar.persona(request.node.name)


def see(watch, content, status="streaming"):
    """Read changes until a message looks like this."""
    return next(one for change in watch for one in change.messages if (one.content, one.status) == (content, status))


def post(api, action, **body):
    """A writer without the SDK's heartbeats."""
    url = f"http://{api}/v1/personas/mira/{action}?conversation=ann/chat&id=r&timeout=30s"
    return httpx.post(url, json=body, timeout=60, trust_env=False)


def start_and_abandon(api, text):
    assert post(api, "messages", conversation="ann/chat", author="mira", id="r", streaming=True).status_code == 200
    assert post(api, "stream", offset=0, text=text).json() == {"status": "streaming"}


def test_watchers_get_each_token_and_late_ones_resume(mira):
    watch = mira.watch("ann/chat", tokens=True)
    next(watch)
    with mira.stream_message("ann/chat", "mira", user="ann") as reply:
        for token in ("Once ", "upon ", "🐉 "):
            assert reply.write(token)
            see(watch, reply.text)
        see(mira.watch("ann/chat", tokens=True), "Once upon 🐉 ")
        follower = mira.follow_message("ann/chat", reply.id)
        text = next(follower)
        reply.write("a time")
        assert reply.finish(payload={"role": "assistant", "content": "x"}, metadata={"tokens": 4}) == "complete"
    message = see(watch, "Once upon 🐉 a time", "complete")
    assert (message.payload["role"], message.metadata, message.edited_at) == ("assistant", {"tokens": 4}, None)
    assert text + "".join(follower) == message.content and mira.history("ann/chat") == [message]


def test_tokens_are_not_durable_writes(sidecar, mira):
    def writes():
        return sum(int(part.rpartition(":")[2]) for part in session.session.split(","))

    session = sidecar.documents.new_session()
    mira = sidecar.persona(mira.name, session=session)
    with mira.stream_message("ann/chat", "mira") as reply:
        before, follower = writes(), mira.follow_message("ann/chat", reply.id)
        for _ in range(100):
            reply.write("x")
            assert next(follower) == "x"
    assert writes() - before < 30  # a checkpoint every three seconds, and the end


def test_a_participant_stops_the_writer(mira):
    with mira.stream_message("ann/chat", "mira") as reply:
        reply.write("Blah")
        see(mira.watch("ann/chat", tokens=True), "Blah")
        assert mira.stop_message("ann/chat", reply.id) == "stopped"
        wait_until(lambda: not reply.write(" blah"), "the writer to notice")
    message = mira.message("ann/chat", reply.id)
    assert (reply.status, message.status, message.content) == ("stopped", "stopped", "Blah")


def test_a_stop_keeps_all_that_readers_have_received(api):
    async def stop_in_mid_stream(http, name):
        url = f"http://{api}/v1/personas/racing/{{}}?conversation={name}/chat&id=r&alternative=r&timeout=30s"
        await http.post(url.format("messages"), json={"conversation": f"{name}/chat", "author": "mira", "id": "r", "streaming": True})

        async def write():
            for offset in count():
                response = await http.post(url.format("stream"), json={"offset": offset, "text": "x"})
                if response.json()["status"] != "streaming":
                    return

        async def read(after):
            return (await http.get(url.format("stream") + f"&after={after}&wait=30s")).json()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            page = await read(0)
            received = page["text"]
            tasks.create_task(http.post(url.format("stop")))
            while page["status"] == "streaming":
                page = await read(page["cursor"])
                received += page["text"]
        assert received == page["message"]["content"]

    async def scenario():
        async with httpx.AsyncClient(timeout=60, trust_env=False) as http:
            for number in range(30):
                await stop_in_mid_stream(http, f"user{number}")

    asyncio.run(scenario())


def test_a_refused_stop_lets_the_reply_go_on(api, mira):
    with mira.stream_message("ann/chat", "mira", id="r") as reply:
        url = f"http://{api}/v1/personas/{mira.name}/stop?conversation=ann/chat&id=r&alternative=r&level=none"
        assert httpx.post(url, trust_env=False).status_code == 400
        reply.write("On")
    assert [(one.content, one.status) for one in mira.history("ann/chat")] == [("On", "complete")]


def test_a_reader_without_an_alternative_gets_the_selected_one(mira):
    with mira.stream_message("ann/chat", "mira") as first:
        first.write("One")
        assert next(mira.follow_message("ann/chat", first.id)) == "One"
        with mira.stream_message("ann/chat", "mira", alternative_to=first.id) as second:
            second.write("Two")
            assert next(mira.follow_message("ann/chat", first.id)) == "Two"
            mira.edit_message("ann/chat", first.id, selected=first.id)
            assert next(mira.follow_message("ann/chat", first.id)) == "One"


def test_parts_are_live_and_survive_a_reload(mira):
    call = {"type": "tool_call", "id": "c1", "name": "buy", "input": {"item": "sword"}}
    result = {"type": "tool_result", "id": "c1", "output": "x" * 1_400_000}
    expected = [{"type": "reasoning", "text": "竜" * 70_000 + "!"}, {"type": "text", "text": "🐉"}, call, result]
    with mira.stream_message("ann/chat", "mira") as reply:
        watch = mira.watch_history("ann/chat", tokens=True)
        next(watch)
        reply.write_reasoning("竜" * 70_000)
        reply.write_reasoning("!")
        reply.write("🐉")
        reply.write_part(call)
        reply.write_part(result)
        for reader in (watch, mira.watch_history("ann/chat", tokens=True)):
            assert next(one for (one,) in reader if len(one.parts) == 3).ordered_parts() == expected
        reply.write("Yours")
    assert mira.message("ann/chat", reply.id).ordered_parts() == [*expected, {"type": "text", "text": "Yours"}]
    mira.edit_message("ann/chat", reply.id, content="Redacted")
    assert mira.message("ann/chat", reply.id).parts == ()


def test_parts_beyond_the_limit_keep_what_fits(mira):
    reply = mira.stream_message("ann/chat", "mira").__enter__()
    for _ in range(2):
        reply.write_part({"type": "tool_result", "output": "x" * 1_400_000})
    with pytest.raises(TooLarge):
        reply.finish()
    message = mira.message("ann/chat", reply.id)
    assert (message.status, len(message.parts)) == ("interrupted", 1)


@pytest.mark.parametrize("part", [{}, {"text": "a"}, {"type": 1}, {"type": "a", "text": None}, {"type": "a", "at": "0"}])
def test_bad_parts_are_refused(api, part):
    assert post(api, "stream", offset=0, parts=[part]).status_code == 400


def test_a_stopped_reply_keeps_late_results_and_its_usage(mira):
    with mira.stream_message("ann/chat", "mira") as reply:
        mira.stop_message("ann/chat", reply.id)
        assert reply.wait_ended() == "stopped"
        assert not reply.write_part({"type": "tool_result"})
        assert reply.finish(payload={"role": "assistant"}, metadata={"tokens": 9}) == "stopped"
    message = mira.message("ann/chat", reply.id)
    assert (message.ordered_parts(), message.payload, message.metadata) == ([{"type": "tool_result"}], {"role": "assistant"}, {"tokens": 9})


def test_a_continuation_keeps_the_former_writer_out(mira):
    with mira.stream_message("ann/chat", "mira") as first:
        first.write("Once")
        see(mira.watch("ann/chat", tokens=True), "Once")
        with pytest.raises(Conflict), mira.continue_message("ann/chat", first.id):
            pass
        mira.stop_message("ann/chat", first.id)
        with mira.continue_message("ann/chat", first.id) as second:
            first.write(" more")
            assert first.finish() == "stopped"
            second.write(" upon")
    assert [(one.content, one.status, one.alternatives) for one in mira.history("ann/chat")] == [("Once upon", "complete", ())]


def test_an_abandoned_regeneration_restores_the_former_version(mira):
    first = mira.add_message("ann/chat", "mira", "One")
    mira.add_alternative("ann/chat", first, "mira", "Two")
    mira.edit_message("ann/chat", first, selected=first)
    mira.add_message("ann/chat", "ann", "Later")
    before = mira.history("ann/chat")
    with mira.stream_message("ann/chat", "mira", alternative_to=first, branch=True, idle_timeout_s=0.05) as reply:
        assert reply.wait_ended() == "interrupted"
        assert mira.history("ann/chat") == before


def fail_regeneration(mira, message, **options):
    with mira.stream_message("ann/chat", "mira", alternative_to=message, **options) as reply:
        reply.interrupt()
    return reply.alternative


def versions(mira, message):
    return [(one.content, one.metadata) for one in mira.message("ann/chat", message).alternatives]


@pytest.mark.parametrize("way", ["edit", "edit by version", "payload", "add again", "metadata"])
def test_a_notice_in_a_failed_regeneration_spares_the_earlier_reply(mira, way):
    first = mira.add_message("ann/chat", "mira", "One", metadata={"model": "a"})
    failed = fail_regeneration(mira, first)
    if way == "add again":
        mira.add_message("ann/chat", "mira", "Busy", id=first)
    else:
        edits = {"edit by version": {"selected": failed, "content": "Busy"}, "payload": {"payload": {"content": "Busy"}}}
        edits |= {"edit": {"content": "Busy"}, "metadata": {"metadata": {"error": "busy"}}}
        mira.edit_message("ann/chat", first, **edits[way])
    notice = ("One", {"error": "busy"}) if way == "metadata" else ("Busy", {"model": "a"})
    assert versions(mira, first) == [("One", {"model": "a"}), notice]
    mira.edit_message("ann/chat", first, content="Fallback")
    message = mira.message("ann/chat", first)
    assert (message.selected, [one.content for one in message.alternatives]) == (failed, ["One", "Fallback"])


def test_an_edit_after_a_failed_regeneration_keeps_the_later_messages(mira):
    first = mira.add_message("ann/chat", "mira", "One")
    mira.add_message("ann/chat", "ann", "After one")
    second = mira.add_alternative("ann/chat", first, "mira", "Two", branch=True)
    mira.add_message("ann/chat", "ann", "After two")
    failed = fail_regeneration(mira, first, branch=True)
    mira.edit_message("ann/chat", first, content="Edited")
    assert [one.content for one in mira.history("ann/chat")] == ["Edited", "After two"]
    for selected, texts in ((first, ["One", "After one"]), (second, ["Two"]), (failed, ["Edited", "After two"])):
        mira.edit_message("ann/chat", first, selected=selected)
        assert [one.content for one in mira.history("ann/chat")] == texts


def test_edits_that_cannot_mean_a_failed_regeneration_stay_in_place(mira):
    first = mira.add_message("ann/chat", "mira", "One")
    fail_regeneration(mira, first)
    mira.edit_message("ann/chat", first, metadata={"stars": 5})
    mira.edit_message("ann/chat", first, selected=first, content="Named")
    mira.delete_alternative("ann/chat", first, fail_regeneration(mira, first))
    mira.edit_message("ann/chat", first, content="Tidied")
    assert versions(mira, first) == [("Tidied", {"stars": 5})]


@pytest.mark.slow
def test_replies_keep_their_text_through_a_database_outage(tmp_path):
    with PostgresServer() as server, DocumentRegions(tmp_path, "eu", "eu-client", postgres={"eu": server.url()}) as regions:
        api = regions.api("eu-client")
        reader = regions.client("eu-client").persona("mira")
        mira = regions.client("eu-client", timeout_s=None).persona("mira")
        start_and_abandon(api, "Plain ")
        with mira.stream_message("ann/chat", "mira") as ending, mira.stream_message("ann/chat", "mira") as going_on:
            server.stop()
            repair = threading.Timer(15, server.start)  # longer than a reply's lease
            repair.start()
            url = f"http://{api}/v1/personas/mira/stream?conversation=ann/chat&id=r&alternative=r&timeout=5s"
            httpx.post(url, json={"offset": 6, "text": "HTTP", "end": "complete"}, timeout=60, trust_env=False)
            going_on.write("During")
            ending.write("Ended")
            assert ending.finish() == "complete"
            repair.join()
            see(reader.watch("ann/chat"), "During")
            assert going_on.write(" and after")
        wait_until(lambda: reader.message("ann/chat", "r").status == "complete", "the owner to store the end")
        assert reader.message("ann/chat", "r").content == "Plain HTTP"
        assert [(one.content, one.status) for one in reader.history("ann/chat", 2)] == [
            ("Ended", "complete"),
            ("During and after", "complete"),
        ]


@pytest.mark.slow
def test_an_answer_stays_with_its_question_through_a_partition(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        eu, us = (regions.client(name).persona("mira") for name in ("eu", "us"))
        question = eu.add_message("ann/chat", "ann", "Cats?")
        wait_until(lambda: us.history("ann/chat"), "the question")
        regions.cut()
        us.add_alternative("ann/chat", question, "ann", "Dogs?", branch=True)
        us.import_messages("ann/chat", [{"id": f"a{number}", "author": "mira", "content": "Woof", "time": 1} for number in range(150)])
        eu.add_message("ann/chat", "mira", "Meow", reply_to=question, reply_to_version=question)
        us.import_messages("ann/chat", [{"id": f"b{number}", "author": "mira", "content": "Woof", "time": 1} for number in range(150)])
        us.edit_message("ann/chat", question, selected=question)
        assert len(us.history("ann/chat", 5)) == 1  # this read finds a gap, into which the answer then arrives
        regions.heal()
        wait_until(lambda: [one.content for one in us.history("ann/chat", 5)] == ["Cats?", "Meow"], "the answer")


def test_an_exception_interrupts_the_reply(mira):
    with suppress(ZeroDivisionError), mira.stream_message("ann/chat", "mira") as reply:
        reply.write("So far")
        raise ZeroDivisionError
    assert [(one.content, one.status) for one in mira.history("ann/chat")] == [("So far", "interrupted")]
    assert mira.stop_message("ann/chat", reply.id) == "interrupted"


def test_an_alternative_streams_while_another_is_selected(mira):
    first = mira.add_message("ann/chat", "mira", "One")
    with mira.stream_message("ann/chat", "mira", alternative_to=first) as reply:
        reply.write("Tw")
        see(mira.watch("ann/chat", tokens=True), "Tw")
        mira.edit_message("ann/chat", first, selected=first)
        reply.write("o")
    message = mira.message("ann/chat", first)
    assert (message.content, [(one.content, one.status) for one in message.alternatives]) == (
        "One",
        [("One", "complete"), ("Two", "complete")],
    )


def test_an_erasure_ends_the_reply_for_good(sidecar, mira):
    with mira.stream_message("common", "mira", user="gone") as reply:
        reply.write("Secret")
        follower = mira.follow_message("common", reply.id)
        next(follower)
        sidecar.documents.erase("gone")
        with pytest.raises(NotFound):
            next(follower)
    assert (reply.status, mira.history("common")) == ("deleted", [])


def test_a_long_reply_is_kept_whole(mira):
    with mira.stream_message("ann/chat", "mira") as reply:
        reply.write("竜🐉 " * 50_000)
        see(mira.watch("ann/chat", tokens=True), reply.text)
        reply.write("x" * 100_000)
    assert (reply.status, mira.message("ann/chat", reply.id).content) == ("complete", reply.text)
    mira.edit_message("ann/chat", reply.id, content=reply.text + "!")
    assert mira.message("ann/chat", reply.id).content == reply.text + "!"


@pytest.mark.parametrize("has_noticed", [False, True], ids=["at-the-end", "in-the-background"])
def test_a_reply_beyond_the_limit_keeps_what_fits(mira, has_noticed):
    reply = mira.stream_message("ann/chat", "mira").__enter__()
    reply.write("x" * MESSAGE_LENGTH_MAX + "y")
    if has_noticed:
        wait_until(lambda: reply.asynchronous._error, "the writer's error")
    with pytest.raises(TooLarge, match="stored up to there"):
        reply.finish()
    message = mira.message("ann/chat", reply.id)
    assert (message.content, message.status) == (reply.text[:-1], "interrupted")


def test_bad_streams_are_refused(api, mira):
    existing = mira.add_message("ann/chat", "mira", "Done")
    with pytest.raises(Conflict), mira.stream_message("ann/chat", "mira", id=existing):
        pass
    start_and_abandon(api, "abc")
    assert post(api, "stream", offset=4, text="e").json()["error"] == "text_missing"
    assert post(api, "stream", offset=1, text="bcd", end="complete").json()["status"] == "complete"
    assert httpx.get(f"http://{api}/v1/personas/mira/stream?conversation=ann/chat&id=r", trust_env=False).json()["text"] == "abcd"


@pytest.mark.slow
def test_tokens_and_stops_cross_regions(tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-client", "us", "us-client") as regions:
        eu, us = (regions.client(name).persona("mira") for name in ("eu-client", "us-client"))
        watch = us.watch("ann/chat", tokens=True)
        next(watch)
        with eu.stream_message("ann/chat", "mira") as reply:
            for _ in range(40):  # by checkpoints alone, this would take two minutes
                reply.write("la ")
                see(watch, reply.text)
            assert us.stop_message("ann/chat", reply.id) == "stopped"
            wait_until(lambda: not reply.write(""), "the writer to notice")
        for persona in (eu, us):
            message = persona.message("ann/chat", reply.id)
            assert (message.content, message.status) == ("la " * 40, "stopped")


@pytest.mark.slow
def test_a_dead_writers_reply_keeps_its_text(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        start_and_abandon(regions.api("eu"), "So far")
        assert see(regions.client("us").persona("mira").watch("ann/chat"), "So far", "interrupted").id == "r"


@pytest.mark.slow
def test_a_reply_ends_when_its_agent_dies_too(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        us = regions.client("us").persona("mira")
        start_and_abandon(regions.api("eu"), "So far")
        next(one for change in us.watch("ann/chat") for one in change.messages if one.content == "So far")
        regions.agents["eu"].kill()
        see(us.watch("ann/chat", tokens=True), "So far", "interrupted")
        wait_until(lambda: us.history("ann/chat")[0].status == "interrupted", "the lease to end", SILENCE_S * 6)


@pytest.mark.slow
def test_the_writer_outlives_a_crash_of_its_agent(tmp_path):
    with DocumentRegions(tmp_path, "eu") as regions:
        mira = regions.client("eu").persona("mira")
        with mira.stream_message("ann/chat", "mira") as reply:
            reply.write("Before ")
            see(mira.watch("ann/chat", tokens=True), "Before ")
            regions.agents["eu"].kill()
            reply.write("and after")
            regions.start("eu")
        assert [(one.content, one.status) for one in mira.history("ann/chat")] == [("Before and after", "complete")]


@pytest.mark.slow
def test_a_stop_and_a_branch_survive_a_partition(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        eu, us = (regions.client(name).persona("mira") for name in ("eu", "us"))
        question = eu.add_message("ann/chat", "ann", "Cats?")
        with eu.stream_message("ann/chat", "mira") as reply:
            reply.write("Meow")
            see(us.watch("ann/chat", tokens=True), "Meow")
            regions.cut()
            assert us.stop_message("ann/chat", reply.id) == "stopped"
            us.add_alternative("ann/chat", question, "ann", "Dogs?", branch=True)
            reply.write(" meow")
            see(eu.watch("ann/chat"), "Meow meow")  # a checkpoint that is later than the stop
            regions.heal()
            wait_until(lambda: not reply.write(""), "the writer to notice")
        for persona in (eu, us):
            wait_until(lambda persona=persona: [one.content for one in persona.history("ann/chat")] == ["Dogs?"], "the branch")
            assert persona.message("ann/chat", reply.id).status == "stopped"


@pytest.mark.slow
def test_a_deleted_reply_does_not_return_after_a_partition(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions, ExitStack() as writers:
        eu, us = (regions.client(name).persona("mira") for name in ("eu", "us"))
        first = eu.add_message("ann/chat", "mira", "Kept")
        regenerated, streaming, stopped, finished = replies = [
            writers.enter_context(eu.stream_message("ann/chat", "mira", alternative_to=cause)) for cause in (first, None, None, None)
        ]
        wait_until(lambda: len(us.history("ann/chat")) == 4, "the replies")
        regions.cut()
        us.delete_alternative("ann/chat", first, regenerated.alternative)
        us.stop_message("ann/chat", stopped.id)
        for reply in (streaming, stopped, finished):
            us.delete_message("ann/chat", reply.id)
        for reply in replies:
            reply.write("Secret")
        finished.finish()
        wait_until(lambda: all(one.content == "Secret" for one in eu.history("ann/chat")), "the checkpoints")
        last = eu.add_message("ann/chat", "ann", "Last")
        watch = eu.watch_history("ann/chat")
        next(watch)
        regions.heal()
        wait_until(lambda: not any(reply.write("") for reply in replies), "the writers to notice")
        wait_until(lambda: us.history("ann/chat")[-1].id == last, "the other region's changes")
        next(messages for messages in watch if len(messages) == 2)
        us.add_message("ann/chat", "mira", "Again", id=streaming.id)
        wait_until(lambda: eu.history("ann/chat")[-1].content == "Again", "the message that reuses an ID")
        for persona in (eu, us):
            history = persona.history("ann/chat")
            assert [(one.content, len(one.alternatives)) for one in history] == [("Kept", 1), ("Last", 0), ("Again", 0)]


@pytest.mark.slow
def test_webhooks_get_only_the_end_of_a_reply_and_every_branch(tmp_path):
    with (
        receiving() as receiver,
        DocumentRegions(tmp_path, "eu", documents={"webhooks": {"app": receiver.settings}}) as regions,
    ):
        mira = regions.client("eu").persona("mira")
        wait_until(lambda: mira.add_message("warm/up", "mira", "") and receiver.events, "the webhook to start")
        question = mira.add_message("ann/chat", "ann", "Cats?")
        with mira.stream_message("ann/chat", "mira") as reply:
            reply.write("Me")
            see(mira.watch("ann/chat"), "Me")
            wait_until(lambda: "Cats?" in receiver.texts(), "the question")
            mira.add_alternative("ann/chat", question, "ann", "Dogs?", branch=True)
            wait_until(lambda: "Dogs?" in receiver.texts(), "the branch")
            reply.write("ow")
        wait_until(lambda: "Meow" in receiver.texts(), "the reply")
        assert list(filter(None, receiver.texts())) == ["Cats?", "Dogs?", "Meow"]
        assert not any(data["deleted"] for _, data in receiver.events)
