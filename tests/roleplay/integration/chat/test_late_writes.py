"""Work that began before an erasure or a deletion cannot undo it, in documents, scenes or LangGraph items. A user who returns can write."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from unittest.mock import patch

import httpx
import pytest
from langgraph.func import entrypoint, task
from langgraph.store.base import BaseStore

from agent.documents.stored_names import REVOKED_API_KEYS
from pilotfish import Conflict, NotFound, Update
from pilotfish.adapters.langgraph import PilotfishStore
from tests.across.compat.builds import group_configs
from tests.harness.access import sdk
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import BOUND_S, wait_until

WRITES = {
    "put": lambda document, **options: document.put({"street": "Elm"}, **options),
    "patch": lambda document, **options: document.patch({"street": "Elm"}, **options),
    "update": lambda document, **options: document.update(Update().set("street", "Elm"), **options),
}
READS = {
    "get": lambda documents: documents.document("saves", "joy").get(),
    "scan": lambda documents: list(documents.scan("saves")),
}


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("data")
    (config,) = group_configs(folder, 1)
    with AgentProcess(config | {"documents": {"data": str(folder / "documents")}}) as process:
        yield process


@pytest.fixture(scope="module")
def sidecar(agent):
    with sdk(agent) as client:
        yield client


def erase(sidecar, user):
    assert sidecar.documents.erase(user, wait_s=BOUND_S).complete


@contextmanager
def starting_earlier(module):
    """The SDK sends a start as an age, so a request that is slow to arrive can make the work seem younger than a deletion just after it."""
    with patch(f"pilotfish.{module}.time", SimpleNamespace(time=lambda: time.time() - BOUND_S)):
        yield


def refused():
    return pytest.raises(Conflict, match="user_erased")


@pytest.mark.parametrize("method", WRITES)
@pytest.mark.parametrize(("user", "name"), [("ann", "ann"), ("bea", "bea/home"), ("acme/cy", "acme/cy/home"), ("dee", "tavern")])
def test_a_document_that_was_read_before_the_erasure_is_not_saved_again(sidecar, method, user, name):
    options = {"subject": user} if name == "tavern" else {}
    document, other = sidecar.documents.document(method, name), sidecar.documents.document(method, f"{user}2")
    WRITES[method](document, **options)
    assert (document.get().value, other.get()) == ({"street": "Elm"}, None)
    erase(sidecar, user)
    with refused():
        WRITES[method](document, **options)
    WRITES[method](other)
    assert sidecar.documents.erasure(user).complete
    sidecar.documents.readmit(user)
    with refused():
        WRITES[method](document, **options)
    assert document.get() is None
    WRITES[method](document, **options)
    assert sidecar.documents.erasure(user).written_again


@pytest.mark.parametrize("method", ["put", "patch"])
def test_a_stale_copy_of_a_shared_document_does_not_restore_erased_values(sidecar, method):
    user, inn = f"jo-{method}", sidecar.documents.document("inns", method)
    inn.update(Update().append("chat", "I live on Elm Street"), subject=user)
    stale = inn.get().value
    erase(sidecar, user)
    with refused():
        getattr(inn, method)(stale | {"open": True})
    inn.patch({"open": True})
    inn.update(Update().append("chat", "Good evening"), subject="kim")
    getattr(inn, method)(inn.get().value)
    assert inn.get().value == {"open": True, "chat": ["Good evening"]}


@pytest.mark.parametrize("method", ["put", "patch"])
@pytest.mark.parametrize("read", ["get", "scan", "watch"])
def test_a_stale_copy_that_another_handle_saves_restores_no_erased_value(sidecar, read, method):
    user, collection = f"uma-{read}-{method}", f"guests-{read}-{method}"

    def inn():
        return sidecar.documents.document(collection, "boar")

    inn().put({"sign": "Boar"})
    inn().patch({"guest": "Elm Street"}, subject=user)
    stale = inn().get() if read == "get" else next(iter(getattr(sidecar.documents, read)(collection)))
    erase(sidecar, user)
    for options in ({}, {"subject": "kim"}):
        with refused():
            getattr(inn(), method)(stale.value | {"open": True}, **options)
    inn().patch({"open": True})
    sidecar.documents.readmit(user)
    inn().patch({"guest": "Oak Street"}, subject=user)
    assert inn().get().value == {"sign": "Boar", "open": True, "guest": "Oak Street"}


@pytest.mark.parametrize("method", ["put", "patch"])
def test_a_field_with_an_erased_users_name_stays_erased_after_another_read(sidecar, method):
    user = f"vic-{method}"

    def guild():
        return sidecar.documents.document("named-guilds", method)

    guild().patch({"members": {"kim": "Oak Street"}}, subject="kim")
    guild().patch({"members": {user: "Elm Street"}}, subject=user)
    stale = guild().get().value
    erase(sidecar, user)
    assert guild().get().value == {"members": {"kim": "Oak Street"}}
    with refused():
        getattr(guild(), method)(stale, subject="kim")
    guild().patch({"members": {"lou": "Ash Street", user: None}})
    sidecar.documents.readmit(user)
    guild().patch({"members": {user: "Fir Street"}}, subject=user)
    assert guild().get().value == {"members": {"kim": "Oak Street", "lou": "Ash Street", user: "Fir Street"}}


def test_a_watched_state_can_be_saved_after_an_erasure_but_not_the_copy_of_an_earlier_get(sidecar):
    guild = sidecar.documents.document("watched-guilds", "red")
    guild.update(Update().add("members", "una"), subject="una")
    guild.update(Update().add("members", "kim"), subject="kim")
    stale = guild.get()
    erase(sidecar, "una")
    current = next(iter(guild.watch()))
    with refused():
        guild.put(stale.value)
    sidecar.documents.document("watched-guilds", "red").put(current.value | {"open": True})
    assert guild.get().value == {"members": ["kim"], "open": True}


def test_a_turn_that_times_out_is_no_return_of_its_erased_player(sidecar):
    scene = sidecar.scene("duel-of-vi")
    scene.set_turns(["vi", "kim"], turn_s=1)
    erase(sidecar, "vi")
    wait_until(lambda: scene.state() and "timeout" in [event.kind for event in scene.history()], "the turn's timeout")
    assert sidecar.documents.erasure("vi").complete
    with refused():
        sidecar.documents.document("profiles", "vi").put({"name": "Vi"})


@pytest.mark.slow
def test_a_read_in_a_region_that_the_erasure_has_not_reached_counts_as_earlier(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        eu, us = regions.client("eu"), regions.client("us")
        profile = us.documents.document("profiles", "lee")
        profile.put({"street": "Elm"})
        regions.cut()
        assert not eu.documents.erase("lee", wait_s=0.1).complete
        stale = profile.get().value
        regions.heal()
        wait_until(lambda: eu.documents.erasure("lee").complete, "the erasure")
        eu.documents.readmit("lee")
        with refused():
            profile.put(stale)
        assert profile.get() is None
        profile.put({"back": True})


@pytest.mark.parametrize("read", READS)
def test_a_new_handle_writes_only_once_the_user_is_back(sidecar, read):
    def save():
        sidecar.documents.new_session().document("saves", "joy").put({"street": "Elm"})

    save()
    assert READS[read](sidecar.documents)
    erase(sidecar, "joy")
    with refused():
        save()
    assert sidecar.documents.document("saves", "joy").get() is None
    with refused():
        save()
    sidecar.documents.readmit("joy")
    save()


def test_a_job_that_names_its_start_is_refused_even_after_a_read(sidecar):
    document = sidecar.documents.document("facts", "eve", started_at=time.time() - 1)
    erase(sidecar, "eve")
    sidecar.documents.readmit("eve")
    assert document.get() is None
    with refused():
        document.put({"street": "Elm"})
    document.delete()
    sidecar.documents.document("facts", "eve", started_at=time.time()).put({"back": True})
    sidecar.documents.document("facts", "eve").patch({"new": True})
    assert document.get().value == {"back": True, "new": True}


@pytest.mark.parametrize("user", ["fay", "a/b=%"])
@pytest.mark.parametrize("layout", [{"user_at": 1}, {"user_of": lambda namespace: namespace[1]}], ids=["user_at", "user_of"])
def test_a_graph_that_runs_during_the_erasure_stores_nothing(sidecar, user, layout):
    @entrypoint(store=PilotfishStore(sidecar, **layout))
    def extract(is_erased_meanwhile: bool, *, store: BaseStore):
        store.search(("memories", user))
        if is_erased_meanwhile:
            erase(sidecar, user)
        store.put(("memories", "gil"), "likes", {"game": "dice"})
        store.put(("memories", user), "home", {"street": "Elm"})

    with refused():
        extract.invoke(True)
    assert sidecar.documents.erasure(user).complete
    sidecar.documents.readmit(user)
    extract.invoke(False)
    assert len(sidecar.documents.export(user).documents) == 1


@pytest.mark.parametrize("posts", [True, False])
def test_a_narrators_late_event_does_not_reopen_an_erased_scene(sidecar, posts):
    scene, shared = sidecar.scene("hana/quest"), sidecar.scene("ambush")
    scene.post("hana", "I live on Elm Street")
    shared.post("hana", "Hello")
    erase(sidecar, "hana")
    with refused():
        scene.post("narrator", "You walk home to Elm Street")
    shared.post("narrator", "A twig snaps")
    assert sidecar.documents.erasure("hana").complete
    if posts:
        scene.post("hana", "I am back")
    else:
        sidecar.documents.readmit("hana")
    scene.post("narrator", "Welcome back")
    assert scene.history()[-1].data == "Welcome back"


def test_a_deleted_scene_refuses_an_earlier_job_and_starts_again_at_once(sidecar):
    scene = sidecar.scene("ida/first")
    job = scene.since(time.time() - 1)
    job.post("narrator", "Welcome")
    scene.delete()
    assert scene.since(time.time()).post("narrator", "Welcome again").sequence == 1
    with pytest.raises(Conflict, match="deleted"):
        job.post("narrator", "Elm Street")


def test_a_handle_writes_after_its_own_deletion_and_after_an_expiry(sidecar):
    document = sidecar.documents.document("drafts", "kay")
    document.put({"text": "Dear"})
    assert document.get()
    document.delete()
    document.put({"text": "Hello"}, ttl_s=1)
    assert document.get()
    wait_until(lambda: sidecar.documents.document("drafts", "kay").get() is None, "the expiry")
    document.put({"text": "Hi"})
    document.put({"text": "Hi again"})
    assert document.get().value == {"text": "Hi again"}


def test_started_ms_is_not_compared_with_deletions(agent, sidecar):
    """Earlier SDKs send the time of their last read, even after they have deleted the document themselves."""
    sidecar.documents.document("drafts", "lou").delete()
    url = f"http://{agent.addresses['api'][0]}/v1/documents/drafts/lou"
    assert httpx.put(url, json={"text": "New"}, params={"started_ms": 1}).status_code == 200
    assert httpx.put(url, json={"text": "Old"}, headers={"Pilotfish-Started": "1"}).json()["error"] == "deleted"


@pytest.mark.parametrize("started", ["", "-1", "soon", "1e400s", "9" * 30, "-5s"])
def test_a_malformed_start_is_refused(agent, started):
    response = httpx.put(f"http://{agent.addresses['api'][0]}/v1/documents/drafts/max", json={}, headers={"Pilotfish-Started": started})
    assert (response.status_code, "Pilotfish-Started" in response.text) == (400, True)


def test_a_title_in_a_turn_cannot_restart_its_chat_although_another_thread_can(sidecar):
    mira = sidecar.persona("mira")
    turn = mira.turn("ned", "I live on Elm Street", conversation="ned/inn")
    with starting_earlier("personas"), suppress(NotFound), turn, ThreadPoolExecutor() as elsewhere:
        assert len(mira.history("ned/inn")) == 2
        elsewhere.submit(mira.delete_conversation, "ned/inn").result()
        elsewhere.submit(mira.set_conversation_metadata, "ned/inn", {"title": "New"}, user="ned").result()
        with pytest.raises(Conflict, match="conversation_deleted"):
            mira.set_conversation_metadata("ned/inn", {"title": "Elm Street"}, user="ned")
    mira.add_message("ned/inn", "mira", "Welcome")
    assert [one.metadata for one in sidecar.conversations("ned")] == [{"title": "New"}]


def test_a_graph_cannot_restore_an_item_that_was_deleted_during_its_run(sidecar):
    store = PilotfishStore(sidecar, user_at=0)

    @task
    def save(value):
        store.put(("ola",), "home", value)

    @entrypoint(store=store)
    def revise(is_deleted_elsewhere: bool):
        with starting_earlier("adapters.langgraph"):
            value = store.get(("ola",), "home").value
        store.put(("ola",), "draft", value)
        (PilotfishStore(sidecar, user_at=0) if is_deleted_elsewhere else store).delete(("ola",), "home")
        save(value).result()

    store.put(("ola",), "home", {"street": "Elm"})
    revise.invoke(False)
    with pytest.raises(Conflict, match="deleted"):
        revise.invoke(True)
    assert store.get(("ola",), "home") is None
    store.put(("ola",), "home", {"street": "Oak"})
    revise.invoke(False)


def test_revoking_an_erased_users_keys_works_and_is_no_return(sidecar):
    erase(sidecar, "pia")
    sidecar.documents.document(REVOKED_API_KEYS, "pia").put({"revoked_at": time.time()})
    with refused():
        sidecar.persona("mira").remember("Lives on Elm Street", user="pia")


def test_a_stale_copy_of_a_shared_document_is_refused_after_a_restart_and_in_another_region(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        documents = regions.client("eu").documents
        documents.document("inns", "boar").update(Update().set("sign", "Boar"))
        documents.document("inns", "boar").update(Update().set("guest", "Elm Street"), subject="quin")
        stale, read_at = documents.document("inns", "boar").get().value, time.time() - BOUND_S
        erase(regions.client("eu"), "quin")
        regions.agents["eu"].stop()
        regions.start("eu")
        for name in ("eu", "us"):
            with sdk(regions.agents[name]) as client:
                inn = client.documents.document("inns", "boar", started_at=read_at)
                with refused():
                    inn.put(stale)
                inn.patch({"open": True})
                assert inn.get().value == {"sign": "Boar", "open": True}


@pytest.mark.parametrize("forgets", ["forget", "forget_all"])
def test_a_turn_stores_no_memory_after_a_reset_but_may_rewrite_its_own(sidecar, forgets):
    mira, user = sidecar.persona("mira"), f"rae-{forgets}"
    with starting_earlier("personas"), suppress(NotFound), mira.turn(user, "I live on Elm Street", conversation=f"{user}/inn"):
        erase(sidecar, user)
        sidecar.documents.readmit(user)
        with refused():
            mira.remember("Lives on Elm Street", user=user)
        with refused():
            mira.relate(user, {"trust": 0.1})
    mira.remember("Lives on Oak Street", id=f"{user}/home", user=user)
    with mira.turn(user, "I have moved", conversation=f"{user}/inn"):
        mira.forget(f"{user}/home") if forgets == "forget" else mira.forget_all(user=user)
        mira.remember("Lives on Ash Street", id=f"{user}/home", user=user)
    assert [memory.content for memory in mira.recall(user=user)] == ["Lives on Ash Street"]


def test_a_named_narrator_does_not_bring_an_erased_user_back(sidecar):
    mira = sidecar.persona("mira")
    erase(sidecar, "sam")
    with refused():
        mira.add_message("sam/inn", "narrator", "You walk home to Elm Street", user="sam", author_name="The Narrator")
    mira.add_message("sam/inn", "sam", "I am back", user="sam", author_name="Sam")
    assert [message.content for message in mira.history("sam/inn")] == ["I am back"]


@pytest.mark.parametrize(("user", "chat", "age_s"), [("tia", "tia/inn", 1), ("uma", "uma/other", 86_400), ("val", "market", 86_400)])
def test_importing_what_an_erased_user_wrote_before_is_no_return(sidecar, user, chat, age_s):
    mira = sidecar.persona("mira")
    old = [{"id": "1", "author": user, "time": time.time() - age_s, "content": "I live on Elm Street"}]
    mira.import_messages(f"{user}/inn", old)
    erase(sidecar, user)
    with suppress(Conflict):
        mira.import_messages(chat, old)
    assert sidecar.documents.export(user).documents == []
    with refused():
        mira.remember("Lives on Elm Street", user=user)
    assert mira.import_messages(chat, old, restore=True) == 1


def test_a_repeated_import_leaves_out_the_last_words_before_a_deletion(sidecar):
    mira = sidecar.persona("mira")
    old = [{"id": str(age_s), "author": "wes", "time": time.time() - age_s, "content": "Elm Street"} for age_s in (60, 1)]
    mira.import_messages("wes/inn", old)
    mira.delete_conversation("wes/inn")
    assert mira.import_messages("wes/inn", old) == 0
