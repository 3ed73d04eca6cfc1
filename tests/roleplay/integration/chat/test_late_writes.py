"""Work that began before an erasure cannot store its user again, in documents, scenes or LangGraph items. A user who returns can write."""

import time

import pytest
from langgraph.func import entrypoint
from langgraph.store.base import BaseStore

from pilotfish import Conflict, Update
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
def sidecar(tmp_path_factory):
    folder = tmp_path_factory.mktemp("data")
    (config,) = group_configs(folder, 1)
    with AgentProcess(config | {"documents": {"data": str(folder / "documents")}}) as agent, sdk(agent) as client:
        yield client


def erase(sidecar, user):
    assert sidecar.documents.erase(user, wait_s=BOUND_S).complete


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
        with refused():
            profile.put(stale)
        assert profile.get() is None
        profile.put({"back": True})


@pytest.mark.parametrize("read", READS)
def test_a_new_handle_follows_the_clients_last_read(sidecar, read):
    def save():
        sidecar.documents.new_session().document("saves", "joy").put({"street": "Elm"})

    save()
    assert READS[read](sidecar.documents)
    erase(sidecar, "joy")
    with refused():
        save()
    assert sidecar.documents.document("saves", "joy").get() is None
    save()


def test_a_job_that_names_its_start_is_refused_even_after_a_read(sidecar):
    document = sidecar.documents.document("facts", "eve", started_at=time.time())
    erase(sidecar, "eve")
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
    extract.invoke(False)
    assert len(sidecar.documents.export(user).documents) == 1


@pytest.mark.parametrize("come_back", [lambda scene: scene.post("hana", "I am back"), lambda scene: scene.set_turns([])])
def test_a_narrators_late_event_does_not_reopen_an_erased_scene(sidecar, come_back):
    scene, shared = sidecar.scene("hana/quest"), sidecar.scene("ambush")
    scene.post("hana", "I live on Elm Street")
    shared.post("hana", "Hello")
    erase(sidecar, "hana")
    with refused():
        scene.post("narrator", "You walk home to Elm Street")
    shared.post("narrator", "A twig snaps")
    assert sidecar.documents.erasure("hana").complete
    come_back(scene)
    scene.post("narrator", "Welcome back")
    assert scene.history()[-1].data == "Welcome back"


def test_a_new_scene_of_an_erased_user_can_start_with_the_narrator(sidecar):
    sidecar.scene("ida/first").post("ida", "Hello")
    erase(sidecar, "ida")
    assert sidecar.scene("ida/second").post("narrator", "Welcome").sequence == 1
