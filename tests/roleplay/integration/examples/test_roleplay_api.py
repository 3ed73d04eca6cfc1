"""The role-play example's HTTP API, beside a real agent and a scripted model server."""

import ast
import base64
import io
import itertools
import json
import struct
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.parse import quote

import httpx
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from agent.tools.demo.process import accepts
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.documents.live import LiveClient
from tests.harness.documents.regions import DocumentRegions
from tests.harness.proxy.model_server import END, STREAM_HEAD, chunk, stream, token
from tests.harness.proxy.upstream import Upstream
from tests.harness.roleplay import running_app, single_tavern
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def prompts():
    return []


@pytest.fixture(scope="module")
def address(tmp_path_factory, prompts):
    def complete(request):
        prompts.append(json.loads(request.body)["messages"])
        return STREAM_HEAD + chunk(token("Hm")) + END if "mumble" in prompts[-1][-1]["content"] else stream("Reply ", str(len(prompts)))

    documents = {"data": str(tmp_path_factory.mktemp("documents"))}
    listener = {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}
    with Upstream(complete) as model:
        services = {"llm": {"hosts": ["llm.test"], "endpoints": [model.address], "model_api": {"metrics_path": ""}}}
        with (
            AgentProcess(
                {"api": {"listen": "127.0.0.1:0"}, "documents": documents, "services": services, "rooms": {"browser": listener}}
            ) as agent,
            running_app(
                agent.addresses["api"][0],
                ROLEPLAY_MODEL_URL="http://llm.test/v1",
                ROLEPLAY_SIDECAR_PROXY=agent.url,
                ROLEPLAY_BROWSER_LISTENER=agent.addresses["rooms"][0],
            ) as listening,
        ):
            yield listening


@pytest.fixture
def sign_up(address):
    def player(name="Ann"):
        client = stack.enter_context(httpx.Client(base_url=f"http://{address}/api/", timeout=60, trust_env=False))
        client.headers["Authorization"] = f"Bearer {client.post('account', json={'name': name}).json()['token']}"
        return client

    with ExitStack() as stack:
        yield player


def say(player, content, conversation="private"):
    """The message's path."""
    return f"{conversation}/messages/{quote(player.post(f'{conversation}/messages', json={'content': content}).json()['id'], '')}"


def reply(player, path):
    return [json.loads(line) for line in player.post(f"{path}/replies").iter_lines()]


def history(player, conversation="private"):
    return player.get(f"{conversation}/messages").json()["messages"]


def test_replies_stream_through_the_sidecar(sign_up, prompts):
    ann = sign_up()
    say(ann, "I like tea")
    path = say(ann, "Any tea?")
    assert reply(ann, path) == [{"text": "Reply "}, {"text": str(len(prompts))}, {"done": True}]
    assert prompts[-1][1:] == [{"role": "user", "content": "I like tea\nAny tea?"}]
    reply(ann, path)
    last = history(ann)[-1]
    assert prompts[-1] == prompts[-2] and (last["content"], len(last["alternatives"])) == (f"Reply {len(prompts)}", 2)
    reply(ann, say(ann, "Hello all", "common"))
    assert "tea" not in str(prompts[-1])


def test_a_model_that_is_no_service_is_called_directly(tmp_path):
    with (
        Upstream(lambda request: stream("Direct")) as model,
        single_tavern(tmp_path, ROLEPLAY_MODEL_URL=f"http://{model.address}/v1") as url,
        httpx.Client(base_url=f"{url}/api/", timeout=60, trust_env=False) as ann,
    ):
        account = ann.post("account", json={"name": "Ann"}).json()
        ann.headers["Authorization"] = f"Bearer {account['token']}"
        assert reply(ann, say(ann, "Hello")) == [{"text": "Direct"}, {"done": True}]


def test_a_character_remembers_only_the_selected_branch(sign_up, address, prompts):
    ann = sign_up()
    say(ann, "Hello")
    say(ann, "My sister is called Zoë")
    first = history(ann)[0]["id"]
    page = {"Authorization": f"Bearer {ann.post('token').json()['token']}"}
    edit = {"conversation": f"{first.partition('/')[0]}/private", "alternative_to": first, "branch": True, "content": "Good day"}
    ann.post(f"http://{address}/v1/personas/innkeeper/messages", json=edit, headers=page).raise_for_status()
    reply(ann, say(ann, "Who is my sister?"))
    assert "Zoë" not in str(prompts[-1])
    ann.put(f"private/messages/{quote(first, '')}/selected", json={"alternative": first})
    reply(ann, say(ann, "Who is my sister?"))
    assert "My sister is called Zoë" in str(prompts[-1])


def test_earlier_questions_do_not_crowd_out_their_answer(sign_up, prompts):
    ann = sign_up()
    say(ann, "My sister is called Zoë")
    for number in range(6):
        say(ann, f"What is my sister's name, {number}?")
    reply(ann, say(ann, "What is my sister's name?"))
    assert "My sister is called Zoë" in prompts[-1][-1]["content"]


def test_a_cut_off_reply_is_kept_as_interrupted(sign_up):
    ann = sign_up()
    assert "error" in reply(ann, say(ann, "mumble"))[-1]
    assert [(message["content"], message["status"]) for message in history(ann)] == [("mumble", "complete"), ("Hm", "interrupted")]


def test_a_group_prompt_says_who_spoke(sign_up, prompts):
    say(sign_up("Bob"), "I am thirsty", "common")
    ann = sign_up()
    reply(ann, say(ann, "Minstrel, a tune for Bob", "common"))
    assert "You are Minstrel." in prompts[-1][0]["content"] and history(ann, "common")[-1]["author"] == "Minstrel"
    assert prompts[-1][-1]["content"].endswith("Bob: I am thirsty\nAnn: Minstrel, a tune for Bob")


@pytest.mark.slow
def test_a_character_remembers_a_name_from_500_messages_ago(sign_up, prompts):
    ann = sign_up()
    say(ann, "My sister is called Zoë")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: say(ann, f"I found {number} gold on the road"), range(500)))
    reply(ann, say(ann, "What is my sister's name?"))
    assert "Zoë" in prompts[-1][-1]["content"] and "Zoë" not in str(prompts[-1][:-1])


def card(version, name):
    book = {"entries": [{"keys": ["moor"], "content": "The moor hides a tower.", "enabled": True}]}
    fields = {"name": name, "description": "{{char}} guides {{user}}.", "first_mes": "Hail, {{user}}", "character_book": book}
    return json.dumps({"spec": f"chara_card_v{version}", "data": fields | {"alternate_greetings": ["Halt"]}}).encode()


def png(**texts):
    chunks = [(b"tEXt", b"%b\0%b" % (keyword.encode(), base64.b64encode(text))) for keyword, text in texts.items()]
    chunks += [(b"IDAT", bytes(100_000)), (b"IEND", b"")]
    return b"\x89PNG\r\n\x1a\n" + b"".join(struct.pack(">I4s", len(data), kind) + data + bytes(4) for kind, data in chunks)


def charx(text):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr("card.json", text)
        archive.writestr("assets/face.webp", "face")
    return file.getvalue()


def test_a_card_brings_its_portrait(sign_up):
    ann = sign_up()
    icon = {"type": "icon", "name": "main", "uri": "embeded://assets/face.webp"}
    imported = ann.post("characters", content=charx(json.dumps({"data": {"name": "Wren", "assets": [icon]}}))).json()
    assert base64.b64decode(imported["picture"]) == b"face"
    for url, status in (("data:image/jpeg;base64,AA==", 200), ("face.jpg", 400)):
        assert ann.put("portraits", json={"character": imported["id"], "url": url}).status_code == status
    assert ann.get("characters").json()["characters"][-1]["portrait"] == "data:image/jpeg;base64,AA=="


@pytest.mark.parametrize(
    "file",
    [card(2, "Wren"), png(chara=card(2, "Wren")), png(chara=card(2, "Old"), ccv3=card(3, "Wren")), charx(card(3, "Wren"))],
    ids=["json", "png-v2", "png-v3", "charx"],
)
def test_a_page_chats_with_an_imported_character(sign_up, address, prompts, file):
    ann = sign_up()
    character = ann.post("characters", content=file).json()["id"]
    conversation = ann.post("chats", json={"character": character}).json()["conversation"]
    user_token, question = ann.post("token").json()["token"], conversation + "-question"
    message = {"conversation": conversation, "id": question, "content": "To the moor"}
    ann.post(f"http://{address}/v1/personas/{character}/messages", json=message, headers={"Authorization": f"Bearer {user_token}"})
    request = {"character": character, "conversation": conversation, "message": question}
    assert [player.post("replies", json=request).status_code for player in (sign_up("Bob"), ann)] == [404, 200]
    assert "Wren guides Ann." in prompts[-1][0]["content"] and "hides a tower" in prompts[-1][-1]["content"]
    with LiveClient(address, user_token) as page:
        page.send(1, f"personas/{character}/changes?conversation={conversation}")
        greeting, *others = page.page(1)["messages"]
    assert (greeting["content"], len(greeting["alternatives"])) == ("Hail, Ann", 2)
    assert [(one["author_name"], one["content"]) for one in others] == [("Ann", "To the moor"), ("Wren", f"Reply {len(prompts)}")]


@pytest.mark.parametrize(
    "file", [b"", b"[]", b'{"data": {"name": 7}}', png(), png(chara=b"{"), charx(b""), b'{"name": "left-pad"}'], ids=range(7)
)
def test_bad_cards_get_400(sign_up, file):
    assert sign_up().post("characters", content=file).status_code == 400


@pytest.mark.parametrize("said", ["My sister is called Liv. Do you know her?", "Did you know that my sister is called Liv?"])
def test_a_fact_is_remembered_however_its_message_ends(sign_up, prompts, said):
    ann = sign_up()
    say(ann, said)
    reply(ann, say(ann, "What is my sister's name?"))
    assert said in prompts[-1][-1]["content"]


@pytest.mark.parametrize("name", ["Innkeeper", "the  minstrel"])
def test_a_player_cannot_take_a_characters_name(address, name):
    assert httpx.post(f"http://{address}/api/account", json={"name": name}, timeout=60, trust_env=False).status_code == 400


def test_only_its_player_changes_an_imported_character(sign_up):
    ann, bob = sign_up(), sign_up("Bob")
    wren = ann.post("characters", content=card(2, "Wren")).json()["id"]
    attempts = [
        bob.get(f"characters/{wren}"),
        bob.delete(f"characters/{wren}"),
        bob.post(f"characters?replaces={wren}", content=card(2, "X")),
    ]
    assert [one.status_code for one in attempts] == [404] * 3 and ann.delete("characters/innkeeper").status_code == 400
    assert ann.post("characters", content=card(2, "Wren")).json()["id"] == wren


def test_history_is_paged(sign_up):
    ann = sign_up()
    for number in range(35):
        say(ann, str(number))
    latest = ann.get("private/messages").json()
    earlier = ann.get("private/messages", params={"before": latest["messages"][0]["id"]}).json()
    assert [int(message["content"]) for message in earlier["messages"] + latest["messages"]] == list(range(35))
    assert (latest["more"], earlier["more"]) == (True, False)


def test_players_change_only_their_own_data(sign_up):
    ann, bob = sign_up(), sign_up("Bob")
    path = say(ann, "Mine", "common")
    say(ann, "Private")
    attempts = [bob.put(path, json={"content": "His"}), bob.delete(path), bob.post(f"{path}/replies")]
    attempts.append(bob.delete(f"memories/{path.rpartition('/')[2]}"))
    assert [response.status_code for response in attempts] == [404] * 4
    assert history(bob, "common")[-1]["content"] == "Mine" and history(bob) == []
    forged = ann.headers["Authorization"].partition(".")[0] + "." + bob.headers["Authorization"].partition(".")[2]
    assert bob.get("account", headers={"Authorization": forged}).status_code == 401


def test_concurrent_purchases_do_not_overspend(sign_up):
    ann = sign_up()
    with ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(lambda item: ann.post("purchases", json={"item": item}), ["Map of the pass", "Silver sword"] * 4))
    account = ann.get("account").json()
    assert sorted(response.status_code for response in responses) == [200] + [409] * 7
    assert [10 - account["prices"][item] for item in account["items"]] == [account["gold"]]


@pytest.mark.slow
@pytest.mark.parametrize("other", ["eu-2", "us"])
def test_two_replicas_do_not_spend_the_same_gold(tmp_path, other):
    with DocumentRegions(tmp_path, "eu", other, strong=True) as regions:
        apps = [regions.enter_context(running_app(regions.api(name))) for name in ("eu", other)]
        ann = regions.enter_context(httpx.Client(timeout=60, trust_env=False))
        ann.headers["Authorization"] = f"Bearer {ann.post(f'http://{apps[0]}/api/account', json={'name': 'Ann'}).json()['token']}"
        wait_until(lambda: ann.get(f"http://{apps[1]}/api/account").status_code == 200, "the account to replicate")

        def buy(app, item):
            while (status := ann.post(f"http://{app}/api/purchases", json={"item": item}).status_code) == 503:
                pass  # consensus has no leader yet
            return status

        with ThreadPoolExecutor(2) as pool:
            assert 409 in list(pool.map(buy, apps, ["Map of the pass", "Silver sword"]))
        wait_until(lambda: all(ann.get(f"http://{app}/api/account").json()["gold"] in (1, 4) for app in apps), "exactly one purchase")


@pytest.mark.parametrize("body", [b"", b"[]", b'{"name": 7}', b'{"name": " "}', b'{"name": "\\ud800"}', b'{"name": "%b"}' % (b"x" * 31)])
def test_bad_names_get_400(sign_up, body):
    assert sign_up().post("account", content=body).status_code == 400


def shown_moods(player, address):
    with connect(f"ws://{address}/api/live", proxy=None, open_timeout=60) as tab:
        tab.send(player.headers["Authorization"].split()[1])
        return next(pushed["moods"] for pushed in iter(lambda: json.loads(tab.recv(60)), None) if "moods" in pushed)


def test_a_player_sees_the_moods_of_their_prompts_and_private_words_change_no_others(sign_up, address, prompts):
    def prompted_mood(player, conversation):
        reply(player, say(player, "Good evening", conversation))
        line = prompts[-1][-1]["content"].partition("Your mood: ")[2].partition("\n")[0]
        return {name: float(level) for name, level in map(str.split, filter(None, line.split(", ")))}

    ann, bo = sign_up(), sign_up("Bo")
    say(bo, "A song!", "common")
    say(ann, "A dragon!")
    say(ann, "I have gold")
    wait_until(lambda: "joy" in shown_moods(bo, address)["common"], "the common room's mood")
    for player, conversation in itertools.product((ann, bo), ("common", "private")):
        mood = prompted_mood(player, conversation)
        assert shown_moods(player, address)[conversation] == pytest.approx(mood, abs=0.03)
        assert ("fear" in mood) == (player is ann and conversation == "private")


def test_erasure_closes_the_players_other_tabs(sign_up, address):
    ann = sign_up()
    with connect(f"ws://{address}/api/live", proxy=None, open_timeout=60) as tab:
        tab.send(ann.headers["Authorization"].split()[1])
        tab.recv(60)
        ann.delete("account")
        with pytest.raises(ConnectionClosed, match="4401"):
            list(iter(lambda: tab.recv(60), None))


def test_a_card_that_is_uploaded_during_the_erasure_is_refused(sign_up):
    ann = sign_up()

    def slowly(file):
        yield file[:1]
        assert ann.delete("account").json()["complete"]
        yield file[1:]

    assert ann.post("characters", content=slowly(card(2, "Wren"))).status_code in (401, 404)


def test_it_imports_only_the_sdk_and_aiohttp():
    paths = [path for path in (ROOT / "examples").rglob("*.py") if path.parent.name != "plugins"]  # those run inside the agent
    nodes = [node for path in paths for node in ast.walk(ast.parse(path.read_text()))]
    modules = {node.module for node in nodes if isinstance(node, ast.ImportFrom) and not node.level}
    modules |= {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    assert {module.partition(".")[0] for module in modules} - sys.stdlib_module_names == {"aiohttp", "pilotfish"}


def test_a_kubernetes_service_named_roleplay_does_not_change_the_port():
    with running_app("127.0.0.1:1", 8080, ROLEPLAY_PORT="tcp://10.96.0.7:80") as address:
        assert address.endswith(":8080") and accepts(address)()
