"""Each user is stored in one cell, and served at every cell's address."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from pilotfish import Conflict, NotOwner, SidecarError
from tests.harness.completions import ScriptedModel
from tests.harness.documents.cells import Cells
from tests.harness.wait import wait_until
from tests.roleplay.integration.cells.conftest import texts


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def cells(tmp_path_factory, model):
    sections = {name: model.sections()[name] for name in ("services", "completions")}
    documents = {"collections": {"scores": {"indexes": ["points"]}}}
    folder = tmp_path_factory.mktemp("cells")
    with Cells(folder, "eu", "eu-client", "us", scenes=True, documents=documents, api={"timeout": "60s"}, **sections) as started:
        yield started


@pytest.fixture(scope="module")
def eu(cells):
    return cells.client("eu-client")


@pytest.fixture(scope="module")
def us(cells):
    return cells.client("us")


def test_new_user_is_stored_only_in_the_cell_that_meets_them(cells, eu, us, user):
    us.persona("mira").add_message(f"{user}/1", user, f"first of {user}")
    eu.persona("mira").add_message(f"{user}/1", user, f"second of {user}")
    eu.persona("mira").remember(f"fact of {user}", user=user)
    eu.documents.document("notes", f"{user}/a").put({"text": f"note of {user}"})
    assert texts(eu, f"{user}/1") == texts(us, f"{user}/1") == [f"first of {user}", f"second of {user}"]
    assert cells.holders(f"of {user}") == {"us"}


def test_read_does_not_place_a_user(cells, eu, user):
    assert texts(eu, f"{user}/1") == []
    assert list(eu.recent_conversations(user)) == []
    assert cells.home_of(user) is None
    assert eu.place_user(user, region="us") == eu.place_user(user, cell="us") == "us"
    with pytest.raises(Conflict, match="already in cell us"):
        eu.place_user(user, region="eu")
    with pytest.raises(SidecarError, match="expected one of eu, us"):
        eu.place_user(user, region="mars")


def test_cells_that_meet_a_user_at_once_agree(cells, eu, us, user):
    names = [f"{user}-{number}" for number in range(10)]
    with ThreadPoolExecutor(20) as pool:
        writes = [pool.submit(one.persona("mira").add_message, f"{name}/1", name, f"{name} says") for name in names for one in (eu, us)]
        for write in writes:
            write.result()
    for name in names:
        assert len(texts(eu, f"{name}/1")) == len(texts(us, f"{name}/1")) == 2
        assert cells.holders(f"{name} says") == {cells.home_of(name)}


def test_chat_without_the_users_prefix_starts_in_their_cell(cells, eu, user):
    eu.place_user(user, cell="us")
    eu.persona("mira").add_message(f"chat-of-{user}", user, f"hello from {user}")
    assert cells.holders(f"hello from {user}") == {"us"}


def test_session_keeps_the_writes_of_both_cells(eu, user):
    session = eu.documents.new_session()
    for cell in ("eu", "us", "eu", "eu"):
        eu.place_user(f"{user}-{cell}", cell=cell)
        eu.persona("mira", session=session).add_message(f"{user}-{cell}/1", "mira", "hi")
    replicas = {part.split(":")[1][:12] for part in session.session.split(",")}
    assert len(replicas) == 2


def test_api_key_and_completions_work_at_another_cell(cells, eu, us, model, user):
    us.place_user(user, cell="us")
    us.persona("guide").set_character(prompt="You guide.")
    key = us.user_token(user, conversations={"guide": "write"}, api_key=True)

    def say(text):
        body = {"model": "guide", "stream": True, "messages": [{"role": "user", "content": text}]}
        url = f"http://{cells.browser('eu-client')}/v1/chat/completions"
        return httpx.post(url, json=body, headers={"Authorization": f"Bearer {key}"}, timeout=60, trust_env=False)

    assert say(f"My parrot is called {user}bird.").headers["Pilotfish-Stored"] == "true"
    say("What is my parrot called?")
    assert f"{user}bird" in model.recalled
    assert cells.holders(f"{user}bird") == {"us"}
    us.revoke_api_keys(user)
    assert say("Hello again").status_code == 401


def test_lore_reaches_every_cell_and_leaves_it(cells, eu, us):
    us.persona("sage").remember("The moon is hollow", id="moon", lore=True)
    assert cells.holders("The moon is hollow") == {"eu", "us"}
    eu.persona("sage").remember("The moon is solid", id="moon", lore=True)
    assert [one.content for one in us.persona("sage").recall(query="moon", lore=True)] == ["The moon is solid"]
    us.persona("sage").forget("moon")
    assert eu.persona("sage").recall(lore=True) == us.persona("sage").recall(lore=True) == []


def test_memory_is_found_by_its_id_and_never_becomes_lore(cells, eu, us, user):
    memory = us.persona("keeper").remember("old secret", user=user)
    eu.persona("keeper").remember(f"secret of {user}", id=memory)
    assert [(one.user, one.content) for one in eu.persona("keeper").recall(user=user, lore=True)] == [(user, f"secret of {user}")]
    assert cells.holders(f"secret of {user}") == {"us"}
    eu.persona("keeper").forget(memory)
    assert us.persona("keeper").recall(user=user, lore=True) == []
    for owner in (user, None):
        us.persona("keeper").remember("more", user=owner, lore=owner is None)
    assert us.persona("keeper").forget_all(user=user, lore=True) == 2


def test_listings_and_queries_cover_all_cells(cells, eu, us):
    players = [f"player{number}" for number in range(7)]
    for number, player in enumerate(players):
        client = (eu, us)[number % 2]
        client.documents.document("scores", player).put({"points": number})
        client.persona("host").add_message(f"{player}/1", player, "hi")
        client.persona("host").relate(player, {"trust": 0.5})
    for client in (eu, us):
        assert [one.id for one in client.documents.query("scores", order_by="points", descending=True, limit=3)] == players[:-4:-1]
        assert [one.id for one in client.persona("host").conversations(all_users=True)] == [f"{player}/1" for player in players]
        assert list(client.persona("host").relationships(all_users=True)) == players
    pages = [{"cursor": "", "more": True, "documents": []}]
    while pages[-1]["more"]:
        pages.append(cells.request("us", "GET", "documents/scores", limit=2, after=pages[-1]["cursor"]).json())
    assert sorted(one["id"] for page in pages for one in page["documents"]) == players
    assert max(len(page["documents"]) for page in pages) == 2
    watch = eu.documents.watch("scores", after=pages[-1]["cursor"])
    for points in (50, 51):
        us.documents.document("scores", "player1").put({"points": points})
        assert next(watch).value == {"points": points}


def test_listing_skips_earlier_deletions_in_all_cells(cells, eu, us):
    lobbies = [(eu, us)[number % 2].documents.document("scores", f"lobby{number}") for number in range(6)]
    for lobby in lobbies:
        lobby.put({"open": True})
    for lobby in lobbies[:4]:
        lobby.delete()

    def listed(after):
        page = cells.request("us", "GET", "documents/scores", prefix="lobby", skip_deleted="true", after=after).json()
        return sorted(one["id"] for one in page["documents"]), page["cursor"]

    names, cursor = listed("")
    assert names == ["lobby4", "lobby5"]
    lobbies[4].delete()
    assert listed(cursor)[0] == ["lobby4"]
    after_restart, _ = listed("eu:lost-replica.7~us:")
    assert len(after_restart) == 6


def test_emotions_name_their_cell(cells, us):
    us.persona("moody").feel({"joy": 0.5})
    responses = [cells.request(name, "GET", "personas/moody/emotions").json() for name in ("eu", "us")]
    assert [(one["cell"], one["emotions"]) for one in responses] == [("eu", {}), ("us", {"joy": 0.5})]


def test_export_and_erasure_cover_a_group_chat_in_another_cell(cells, eu, us, user):
    group = f"tavern-{user}"
    eu.persona("mira").add_message(group, "mira", "Welcome")
    us.persona("mira").add_message(f"{user}/1", user, f"private {user} words")
    us.persona("mira").add_message(group, user, f"public {user} words")
    assert cells.holders(f"public {user}") == {"eu"}
    assert [one.id for one in us.recent_conversations(user)] == [group, f"{user}/1"]
    assert len(eu.search_messages(user, "words")) == 2
    export = us.documents.export(user, wait_s=30)
    assert export.complete and len(export.documents) == 2
    assert us.documents.erase(user, wait_s=30).complete
    assert cells.holders(f"{user} words") == set()
    assert texts(us, group) == ["Welcome"]


def test_room_is_shared_across_cells(cells, eu, us, user):
    with us.rooms.join(f"hall-{user}") as host, eu.rooms.join(f"hall-{user}") as guest:
        guest.append_text("story", f"guest {user}.")
        guest.set_presence({"name": "guest"})
        host.set_presence({"name": "host"})
        wait_until(lambda: host.text("story"), "the guest's edit")
        host.append_text("story", " Host.")
        wait_until(lambda: guest.text("story") == f"guest {user}. Host.", "the host's edit")
        wait_until(lambda: "guest" in str(host.presence()) and "host" in str(guest.presence()), "presence in both cells")
    eu.rooms.save_version(f"hall-{user}", "one")
    assert [version.name for version in us.rooms.versions(f"hall-{user}")] == ["one"]
    assert cells.holders(f"guest {user}") == {"eu"}


def test_watching_a_room_or_a_scene_places_nothing(cells, eu, us, user):
    with ThreadPoolExecutor() as pool, eu.rooms.join(f"{user}/desk") as here, us.rooms.join(f"{user}/desk") as there:
        watch = pool.submit(cells.request, "eu", "GET", f"scenes/{user}/events", after=0, wait="60s")
        assert eu.scene(user).history() == []
        here.set_presence({"name": "early"})
        wait_until(lambda: "early" in str(there.presence()), "presence in the other cell")
        assert cells.home_of(user) is None
        eu.place_user(user, cell="us")
        eu.scene(user).post(user, "first")
        assert [event["data"] for event in watch.result().json()["events"]] == ["first"]
        there.append_text("story", "Once")
        wait_until(lambda: here.text("story") == "Once", "the first edit")


def test_scene_is_played_across_cells(cells, eu, us, user):
    us.scene(user).set_turns(["ann", "bob"])
    events = eu.scene(user).events(after=1)
    with pytest.raises(NotOwner):
        eu.scene(user).act("bob", "too early")
    eu.scene(user).act("ann", f"move of {user}")
    assert next(events).data == f"move of {user}"
    us.scene(user).act("bob", "answer")
    assert next(events).data == "answer"
    assert cells.holders(f"move of {user}") == {"us"}


def test_scene_moves_with_its_watchers(cells, eu, us, user):
    us.scene(f"{user}/inn").post("ann", f"0 in {user}")
    watches = [client.scene(f"{user}/inn").events(after=0) for client in (eu, us)]
    for number, cell in enumerate(("eu", "us"), 1):
        assert [next(watch).sequence for watch in watches] == [number, number]
        cells.move(user, cell)
        eu.scene(f"{user}/inn").post("ann", f"{number} in {user}")
        assert cells.holders(f" in {user}") == {cell}
    assert [event.data for event in us.scene(f"{user}/inn").history()] == [f"{number} in {user}" for number in range(3)]


def test_scene_answers_a_retry_after_each_move(cells, eu, user):
    def post(key):
        url = f"http://{cells.agents['eu'].addresses['api'][0]}/v1/scenes/{user}/events"
        body = {"author": "ann", "data": key}
        return httpx.post(url, json=body, headers={"Idempotency-Key": key}, timeout=60, trust_env=False).json()

    responses = list(map(post, "ab"))
    for cell in ("us", "eu", "us"):
        cells.move(user, cell)
        assert list(map(post, "ab")) == responses
    post("c")
    assert [event.data for event in eu.scene(user).history()] == ["a", "b", "c"]


def test_status_counts_each_cells_users(cells, user):
    before = cells.statuses("eu")["us"]["users"]
    assert cells.command("place", user, "--region", "us").stdout == cells.command("find", user).stdout == "us\n"
    status = cells.command("status", name="eu-client")
    assert status.returncode == 0
    assert status.stdout.splitlines()[2].split() == ["us", "us", str(before + 1), f"{99_999 - before:,}", "0", "ok"]
    wait_until(lambda: cells.agents["eu"].metric("pilotfish_cell_users", cell="us") == before + 1, "the metric", interval_s=0.2)


def test_token_only_finds_its_own_users_cell(cells, eu, user):
    for name in (user, f"{user}x"):
        eu.place_user(name, cell="us")
    headers = {"Authorization": f"Bearer {eu.user_token(user, conversations={'mira': 'write'})}"}
    with httpx.Client(base_url=f"http://{cells.browser('eu-client')}/v1/", headers=headers, timeout=60, trust_env=False) as browser:
        assert browser.get(f"users/{user}/cell").json()["cell"] == "us"
        for path in (f"users/{user}x/cell", f"users/{user}/names", "cells", "cells/us/users"):
            assert browser.get(path).status_code == 403, path
        assert browser.put(f"users/{user}/cell", json={"cell": "eu"}).status_code == 403
        assert browser.post(f"users/{user}/move", json={"cell": "eu"}).status_code == 403
