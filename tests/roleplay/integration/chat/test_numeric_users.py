"""Export and erasure take only what is known to be the user's, also if users, orders and rooms share their numbers."""

import pytest

from agent.cli.main import main
from pilotfish import Sidecar, Update
from pilotfish.adapters.langgraph import PilotfishStore
from tests.harness.agent import AgentProcess


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    collections = {"profiles": {"named_for_users": True}, "catalogue": {"named_for_users": False}}
    documents = {"data": str(tmp_path_factory.mktemp("numeric")), "collections": collections}
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": documents}) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture
def sidecar(api):
    with Sidecar(api, timeout_s=30) as sidecar:
        yield sidecar


def value(sidecar, collection, name):
    snapshot = sidecar.documents.document(collection, name).get()
    return snapshot and snapshot.value


@pytest.mark.parametrize("user", ["7", "user_7"])
def test_a_subject_and_the_collections_policy_beat_a_name(sidecar, user):
    document = sidecar.documents.document
    document("profiles", user).put({"name": "Ann"})
    document("profiles", user).update(Update().append("guestbook", "Elm Street"), subject="12")
    document("orders", user).put({"ship_to": "Elm Street"}, subject="12")
    document("catalogue", user).put({"name": "sword"})
    export = sidecar.documents.export(user)
    assert export.complete and [one["value"] for one in export.documents] == [{"name": "Ann"}]
    assert sidecar.documents.erase(user).complete
    left = [value(sidecar, collection, user) for collection in ("profiles", "orders", "catalogue")]
    assert left == [{"guestbook": ["Elm Street"]}, {"ship_to": "Elm Street"}, {"name": "sword"}]


@pytest.mark.parametrize(("user", "collection", "name"), [("20", "items", "20"), ("21", "items", "21/parts"), ("22", "rooms", "22")])
def test_a_number_alone_decides_nothing(api, sidecar, capsys, user, collection, name):
    item = sidecar.documents.document(collection, name)
    item.put({"name": "sword"})
    item.update(Update().add("liked_by", user), subject=user)
    export = sidecar.documents.export(user)
    assert [one["value"] for one in export.documents] == [{"liked_by": [user]}]
    for report in (export, sidecar.documents.erase(user)):
        (remedy,) = report.undecided
        assert not report.complete and f"documents.collections.{collection}.named_for_users" in remedy
    assert item.get().value == {"name": "sword"}
    assert main(["documents", "erasure", "--api", api, user]) == 1
    assert remedy in capsys.readouterr().err
    item.delete()
    assert sidecar.documents.erasure(user).complete


def test_what_is_known_to_be_a_numeric_users_needs_no_setting(sidecar):
    mira = sidecar.persona("mira")
    mira.add_message("30/inn", "mira", "secret 1")
    mira.remember("secret 2", user="30")
    mira.relate("30", {"secret 3": 0.5})
    mira.set_character(prompt="secret 4", user="30")
    PilotfishStore(sidecar, user_at=0).put(("30", "facts"), "a", {"text": "secret 5"})
    PilotfishStore(sidecar, user_at=1).put(("facts", "30"), "b", {"text": "secret 6"})
    sidecar.documents.document("notes", "30/monday").update(Update().splice_text("text", insert="secret 7"), subject="30")
    sidecar.documents.document("wallets", "30").put({"title": "secret 8"}, subject="30", ttl_s=3600)
    sidecar.documents.document("rooms", "30/diary").put({"title": "secret 9"})
    export = sidecar.documents.export("30")
    assert export.complete and all(f"secret {number}" in str(export.documents) for number in range(1, 10))
    assert sidecar.documents.erase("30").complete
    assert sidecar.documents.export("30").documents == []
    assert value(sidecar, "notes", "30/monday") is None and not mira.history("30/inn")
