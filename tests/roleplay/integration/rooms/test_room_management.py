"""Users, erasure, JSON, versions and large rooms, with unmodified y-websocket clients and default settings."""

import httpx
import pytest

from pilotfish import Conflict, NotFound, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("room_management")
ROOMS = {"idle": "100ms", "browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}}


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess(
        {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path_factory.mktemp("r"))}, "rooms": ROOMS}
    ) as process:
        yield process


@pytest.fixture
def api(agent):
    return agent.addresses["api"][0]


@pytest.fixture
def public(agent):
    return agent.addresses["rooms"][0]


@pytest.fixture
def sidecar(api):
    with Sidecar(api, timeout_s=60) as client:
        yield client


def unload(yjs, agent):
    yjs.run("leaveAll()")
    wait_until(lambda: agent.metric("pilotfish_rooms_loaded") == 0, "the rooms to unload")


def stored_bytes(sidecar, name):
    return sum(len(part) * 3 // 4 for field in sidecar.documents.document("rooms", name).get().value.values() for part in field)


def refusal(yjs, address, room, token):
    yjs.run(f"refused = join('{address}', '{room}', {{token: '{token}'}})")
    return wait_until(lambda: yjs.value("refused.closes"), "the refusal")


def test_every_value_survives_storage(yjs, agent, api, sidecar, name):
    yjs.join(api, name, "a")
    yjs.run(r"""{
        const map = a.doc.getMap('map'), nest = (value, depth) => (depth ? nest([value], depth - 1) : value);
        const values = {id: 12345n, stats: {str: 1, dex: 2, con: 3}, none: undefined, odd: [NaN, -0, 1e300, '\ufeff\0']};
        map.set('deep', nest(1, 200));
        for (const [key, value] of Object.entries(values)) map.set(key, value);
        map.set('hook', new Y.XmlHook('chart'));
        for (let type = map, depth = 0; depth < 100; depth++) type = type.set('inner', new Y.Map());
        a.text.insert(0, 'half \ud83d', {title: 'cut \ud83d', z: 1, a: 2});
        a.text.insertEmbed(0, {z: '\udc00', a: 1e21});
        const typed = (key, value) => (typeof value === 'object' ? value : `${typeof value} ${Object.is(value, -0)} ${value}`);
        show = (doc) => JSON.stringify([doc.getMap('map').toJSON(), doc.getText('text').toDelta()], typed);
        reference = new Y.Doc();
        Y.applyUpdate(reference, Y.encodeStateAsUpdate(a.doc));
    }""")
    wait_until(
        lambda: sidecar.rooms.content(name).get("text") == "half \ufffd" and len(sidecar.rooms.content(name)["map"]) == 7, "the edits"
    )
    assert list(sidecar.rooms.content(name)["map"]["stats"]) == ["str", "dex", "con"]
    unload(yjs, agent)
    yjs.join(api, name, "late")
    yjs.expect("[show(late.doc) === show(reference), typeof late.doc.getMap('map').get('id')]", [True, "bigint"])


def test_presence_names_the_verified_user(yjs, public, sidecar, name):
    yjs.join(public, name, "ann", token=sidecar.rooms.token(name, "write", user="ann"))
    yjs.join(public, name, "bob", token=sidecar.rooms.token(name, "read", user="bob"))
    yjs.run("bob.awareness.setLocalState({name: 'Bob'})")
    yjs.expect("ann.awareness.getStates().get(bob.doc.clientID)", {"name": "Bob", "verifiedUser": "bob"})
    yjs.run("ann.awareness.setLocalState({name: 'Forged', verifiedUser: 'bob'}); ann.text.insert(0, 'after')")
    yjs.expect("[bob.text, bob.names()]", ["after", ["Bob"]])


def test_a_removed_user_needs_a_new_token(yjs, agent, public, sidecar, name):
    token, user_token = sidecar.rooms.token(name, "write", user="troll"), sidecar.user_token("troll", rooms={name: "write"})
    yjs.join(public, name, "troll", token=token)
    yjs.join(public, name, "ann", token=sidecar.rooms.token(name, "write", user="ann"))
    sidecar.rooms.remove(name, "troll")
    yjs.expect("[troll.closes, troll.provider.shouldConnect, ann.closes]", [[4403], False, []])
    sidecar.documents.document("rooms", name).delete()
    unload(yjs, agent)
    assert refusal(yjs, public, name, token) == [4403]
    request, headers = {"room": name, "access": "write"}, {"Authorization": f"Bearer {user_token}"}
    renewed = httpx.post(f"http://{public}/v1/room-tokens", json=request, headers=headers, trust_env=False, timeout=60).json()["token"]
    assert refusal(yjs, public, name, renewed) == [4403]
    yjs.join(public, name, "forgiven", token=sidecar.rooms.token(name, "write", user="troll"))


def test_a_removal_expires_the_tokens_that_name_no_user(yjs, public, sidecar, name):
    token = sidecar.rooms.token(name, "write")
    yjs.join(public, name, "troll", token=token)
    sidecar.rooms.remove(name, "troll")
    yjs.expect("troll.closes", [4401])
    assert refusal(yjs, public, name, token) == [4401]
    yjs.join(public, name, "renewed", token=sidecar.rooms.token(name, "write"))


def test_an_offline_copy_of_an_erased_room_is_refused(yjs, api, public, sidecar, name):
    room = f"{name}/diary"
    token = sidecar.rooms.token(room, "write")
    yjs.join(public, room, "tab", token=token)
    yjs.run("tab.text.insert(0, 'private words')")
    wait_until(lambda: "private words" in str(sidecar.documents.export(name).documents), "the export to have the text")
    sidecar.rooms.save_version(room, "draft")
    yjs.run("tab.provider.disconnect(); tab.text.insert(0, 'more ')")
    assert sidecar.documents.erase(name).complete
    assert refusal(yjs, public, room, token) == [4410]
    listed = httpx.get(f"http://{api}/v1/documents/rooms", params={"prefix": f"{name}/"}, trust_env=False, timeout=60).text
    assert "@versions" in listed and "draft" not in listed
    new_token = sidecar.rooms.token(room, "write")
    yjs.run(f"tab.closes.length = 0; tab.provider.params.token = '{new_token}'; tab.provider.connect()")
    yjs.expect("tab.closes", [4410])
    assert (sidecar.rooms.content(room), sidecar.rooms.versions(room), sidecar.documents.export(name).documents) == ({}, [], [])
    yjs.join(public, room, "fresh", token=new_token)
    yjs.run("fresh.text.insert(0, 'a new start')")
    wait_until(lambda: sidecar.rooms.content(room) == {"text": "a new start"}, "the new text")


def test_a_version_is_restored_for_connected_clients(yjs, api, sidecar, name):
    yjs.join(api, name, "a")
    yjs.run("a.text.insert(0, 'the old 🐉', {bold: true}); sheet = a.doc.getMap('map').set('sheet', new Y.Map([['hp', 9]]))")
    before = {"text": "the old 🐉", "map": {"sheet": {"hp": 9}}}
    wait_until(lambda: sidecar.rooms.content(name) == before, "the edits")
    saved = sidecar.rooms.save_version(name, "act one")
    with pytest.raises(Conflict):
        sidecar.rooms.save_version(name, "act one")
    yjs.run("a.doc.transact(() => { a.text.delete(4, 6); a.text.insert(0, 'not '); sheet.set('hp', 0); a.doc.getArray('log').push([1]) })")
    wait_until(lambda: "log" in sidecar.rooms.content(name), "the later edits")
    assert (sidecar.rooms.versions(name), sidecar.rooms.content(name, version="act one")) == ([saved], before)
    sidecar.rooms.restore(name, "act one")
    assert sidecar.rooms.content(name) == before
    yjs.expect("[a.text.toDelta(), sheet, a.closes]", [[{"insert": "the old 🐉", "attributes": {"bold": True}}], {"hp": 9}, []])
    sidecar.rooms.delete_version(name, "act one")
    with pytest.raises(NotFound, match="no version"):
        sidecar.rooms.restore(name, "act one")


def test_many_shallow_nested_types_are_accepted(yjs, api, name):
    yjs.join(api, name, "a", "b")
    yjs.run("a.doc.getArray('rows').push(Array.from({length: 16000}, () => Y.Array.from([1])))")
    yjs.run("for (const value of [2, 3]) a.doc.getArray('rows').push([Y.Array.from([value])])")
    yjs.expect("[b.doc.getArray('rows').length, a.closes]", [16_002, []])


def test_overwritten_values_leave_storage(sidecar, name):
    with sidecar.rooms.join(name) as room:
        for number in range(4):
            room.set("map", "key", str(number) * 100_000)
            room.flush()
        wait_until(lambda: stored_bytes(sidecar, name) < 170_000, "a snapshot")
    assert sidecar.rooms.content(name) == {"map": {"key": "3" * 100_000}}


@pytest.mark.slow
def test_history_does_not_count_against_the_limit(yjs, tmp_path):
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path)}, "rooms": {"size_max": "16KiB", "idle": "100ms"}}
    with AgentProcess(config) as small:
        yjs.join(small.addresses["api"][0], "board", "a", "b")
        yjs.run("move = (n) => ['x', 'y'].map((key) => a.doc.getMap('piece').set(key, n))")
        for start in range(0, 20_000, 100):
            yjs.run(f"a.doc.transact(() => {{ for (let n = {start + 1}; n <= {start + 100}; n++) move(n) }})")
            yjs.expect("b.doc.getMap('piece').get('y')", start + 100)
        unload(yjs, small)
        yjs.join(small.addresses["api"][0], "board", "late")
        assert yjs.value("late.doc.getMap('piece')") == {"x": 20_000, "y": 20_000}


@pytest.mark.slow
def test_a_large_room_replicates_compacts_and_takes_its_offline_copy(yjs, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", "us-client", rooms=ROOMS) as regions:
        yjs.join(regions.api("eu"), "atlas", "a")
        yjs.join(regions.api("us-client"), "atlas", "b")
        for fill in (1, 2):
            yjs.run(f"a.doc.getMap('map').set('image', new Uint8Array(10 << 20).fill({fill})); a.text.insert(0, '{fill}')")
            yjs.expect("[b.doc.getMap('map').get('image')?.at(-1), b.text.length]", [fill, fill])
        wait_until(lambda: stored_bytes(regions.client("us"), "atlas") < 11 << 20, "a snapshot")
        yjs.run("copy = load([Buffer.from(Y.encodeStateAsUpdate(a.doc)).toString('hex')]); copy.getText('text').insert(0, 'offline ')")
        yjs.run(
            f"c = join('{regions.api('us')}', 'atlas'); c.provider.ws.once('open', () => Y.applyUpdate(c.doc, Y.encodeStateAsUpdate(copy)))"
        )
        yjs.expect("[a.text, b.text, a.closes, b.closes, c.closes]", ["offline 21", "offline 21", [], [], []])
        unload(yjs, regions.agents["us"])
        yjs.join(regions.api("us"), "atlas", "late")
        assert yjs.value("[late.text, late.doc.getMap('map').get('image').length]") == ["offline 21", 10 << 20]


@pytest.mark.slow
def test_removal_and_erasure_reach_a_region_that_was_cut_off(yjs, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", "us-client", rooms=ROOMS) as regions:
        eu, public = regions.client("eu"), regions.agents["us-client"].addresses["rooms"][0]
        yjs.join(public, "tavern", "troll", token=eu.rooms.token("tavern", "write", user="troll"))
        yjs.join(regions.api("us-client"), "ann/diary", "tab")
        regions.cut("eu", "us")
        eu.rooms.remove("tavern", "troll")
        assert not eu.documents.erase("ann", wait_s=0).complete
        regions.heal()
        yjs.expect("troll.closes", [4403])
        wait_until(lambda: eu.documents.erasure("ann").complete, "the erasure")
        yjs.run("tab.text.insert(0, 'private')")
        wait_until(lambda: eu.documents.export("ann").documents, "the text to replicate")
        yjs.run("tab.provider.disconnect()")
        assert eu.documents.erase("ann").complete
        yjs.run("tab.closes.length = 0; tab.provider.connect()")
        yjs.expect("tab.closes", [4410])


def write_story(sidecar, name, text):
    with sidecar.rooms.join(name) as room:
        room.append_text("story", text)
        wait_until(lambda: sidecar.rooms.content(name) == {"story": text}, "the edit")
        sidecar.rooms.save_version(name, "draft")


@pytest.mark.parametrize("is_conditional", [False, True])
def test_a_deleted_room_takes_its_versions(agent, sidecar, name, is_conditional):
    neighbour = f"{name}/annex"
    write_story(sidecar, neighbour, "kept")
    write_story(sidecar, name, "regretted")
    document = sidecar.documents.document("rooms", name)
    document.delete(if_match=document.get().etag if is_conditional else ...)
    assert sidecar.rooms.versions(name) == []
    with pytest.raises(NotFound):
        sidecar.rooms.content(name, version="draft")
    assert all(stored["id"].startswith(neighbour) for stored in sidecar.documents.export(name).documents)
    assert sidecar.rooms.content(neighbour, version="draft") == {"story": "kept"}
    wait_until(lambda: agent.metric("pilotfish_rooms_loaded") == 0, "the rooms to unload")
    sidecar.rooms.save_version(name, "empty")
    write_story(sidecar, name, "new")
    assert sidecar.rooms.content(name, version="draft") == {"story": "new"}
