"""A user's data stays with the user also when its name does not start with their ID."""

import pytest

from pilotfish import Update
from pilotfish.adapters.langgraph import PilotfishStore
from tests.harness.documents.cells import Cells
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until
from tests.roleplay.integration.cells.conftest import texts


@pytest.fixture(scope="module")
def cells(tmp_path_factory):
    with PostgresServer() as server, Cells(tmp_path_factory.mktemp("cells"), "eu", "us", postgres={"eu": server.url()}) as started:
        yield started


def test_private_chats_follow_their_user_and_others_stay(cells):
    eu = cells.client("eu")
    mira = eu.persona("mira")
    mira.add_message("f3a9", "ann", "private question")
    mira.add_message("f3a9", "mira", "private reply")
    eu.documents.document("notes", "77c1").update(Update().set("text", "private note"), subject="ann")
    mira.add_message("tavern", "ann", "public toast")
    mira.add_message("tavern", "bob", "public answer")
    mira.add_message("bob/inbox", "ann", "letter")

    for target in ("us", "eu"):
        assert cells.command("move", "ann", "--to", target).returncode == 0
        assert cells.holders("private question") == cells.holders("private note") == {target}
        assert cells.holders("public toast") == cells.holders("letter") == {"eu"}
        assert texts(eu, "f3a9") == ["private question", "private reply"]


def test_share_never_separates_a_chat_from_its_user(cells):
    chats = {f"user{number}": f"chat{number}" for number in range(8)}
    for user, chat in chats.items():
        cells.client("eu").persona("mira").add_message(chat, user, "hello")
    assert cells.command("move", "--from", "eu", "--to", "us", "--share", "50%").returncode == 0
    homes = list(map(cells.home_of, chats))
    assert set(homes) == {"eu", "us"}
    assert list(map(cells.home_of, chats.values())) == homes


def test_placed_user_answers_a_greeting_from_another_cell_in_her_own(cells):
    us = cells.client("us")
    us.place_user("flo", cell="eu")
    us.persona("mira").add_message("9be2", "mira", "Welcome")
    us.persona("mira").add_message("9be2", "flo", "her answer")
    assert cells.holders("her answer") == {"eu"}
    assert texts(us, "9be2") == ["Welcome", "her answer"]


def test_placed_users_chat_under_a_shared_prefix_lives_and_moves_with_her(cells):
    eu = cells.client("eu")
    mira = eu.persona("mira")
    eu.place_user("gil", cell="us")
    mira.add_message("chats/0", "hal", "unplaced words")
    mira.add_message("chats/1", "narrator", "Welcome")
    mira.add_message("chats/1", "gil", "prefixed words")
    assert cells.holders("prefixed words") == {"us"}
    for target in ("eu", "us"):
        assert cells.command("move", "gil", "--to", target).returncode == 0
        assert (cells.holders("prefixed words"), cells.holders("unplaced words")) == ({target}, {"eu"})
        assert texts(eu, "chats/1") == ["Welcome", "prefixed words"]
        assert [chat.id for chat in mira.conversations(prefix="chats/")] == ["chats/0", "chats/1"]
    assert eu.documents.erase("gil", wait_s=30).complete
    assert cells.holders("prefixed words") == set()


def test_prefix_moves_without_the_chat_of_a_user_who_was_placed_later(cells):
    eu = cells.client("eu")
    for user in ("ida", "jon"):
        eu.persona("mira").add_message(f"threads/{user}", user, f"{user} was early")
    eu.place_user("ida", cell="eu")
    assert cells.command("move", "threads", "--to", "us").returncode == 0
    assert (cells.holders("ida was early"), cells.holders("jon was early")) == ({"eu"}, {"us"})
    assert texts(cells.client("us"), "threads/ida") == ["ida was early"]


def test_graph_items_are_stored_in_their_users_cell(cells):
    eu = cells.client("eu")
    store = PilotfishStore(eu, user_at=1)
    for user, cell in (("cy", "eu"), ("di", "us")):
        eu.place_user(user, cell=cell)
        store.put(("facts", user), "pet", {"text": f"{user} has a cat"})
        assert cells.holders(f"{user} has a cat") == {cell}
    store.put(("rules",), "tone", {"text": "kind"})

    assert store.get(("facts", "di"), "pet").value == {"text": "di has a cat"}
    assert [item.namespace for item in store.search(("facts", "di"))] == [("facts", "di")]
    assert [item.namespace for item in store.search(("facts",))] == [("facts", "di"), ("facts", "cy")]
    assert store.search(("di",)) == []
    assert eu.documents.erase("di", wait_s=30).complete
    assert store.list_namespaces() == [("facts", "cy"), ("rules",)]


def test_closed_cell_is_safe_to_remove_only_after_its_placed_user_was_named(tmp_path):
    with Cells(tmp_path, "eu", "us", members={"us": {"capacity": 0}}) as cells:
        eu = cells.client("eu")
        eu.place_user("ann", cell="us")
        eu.persona("mira").add_message("f3a9", "ann", "private question")
        share = cells.command("move", "--from", "us", "--to", "eu", "--share", "100%")
        assert (share.returncode, cells.holders("private question")) == (1, {"us"})
        assert "2 remain in us" in share.stdout
        assert "safe to remove" not in cells.command("status").stdout
        assert cells.command("move", "ann", "--to", "eu").returncode == 0
        wait_until(lambda: "safe to remove" in cells.command("status").stdout, "the status", interval_s=0.5)


@pytest.mark.slow
def test_expired_name_leaves_no_row_in_any_cell(tmp_path):
    def rows():
        return [row for name in cells.cells for row in cells.query(name, "SELECT id FROM partition_documents WHERE id LIKE '%77c1'")]

    with PostgresServer() as server, Cells(tmp_path, "eu", "us", postgres={"us": server.url()}, documents={"history": "2s"}) as cells:
        cells.client("us").documents.document("drafts", "77c1").put({"text": "Hel"}, subject="ann", ttl_s=3)
        assert len(rows()) == 3
        wait_until(lambda: not rows(), "the cells to forget the name", 120, interval_s=0.5)
        assert cells.statuses("eu")["us"]["names"] == 1
