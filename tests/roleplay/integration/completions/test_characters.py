"""A backend creates, changes and deletes characters while the agent runs."""

import json
import secrets
import time

import httpx
import openai
import pytest

from pilotfish import Conflict, InvalidRequest, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until
from tests.roleplay.integration.completions.test_smoke_completions import CARD, User


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    with AgentProcess({**model.sections(), "documents": {"data": str(tmp_path_factory.mktemp("characters"))}}) as process:
        yield process


@pytest.fixture(scope="module")
def sidecar(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        yield client


def user_of_any_character(agent, sidecar, name=None):
    user = User(agent, sidecar, name)
    user.client.api_key = sidecar.user_token(user.name, conversations_by_prefix={"": "write"}, name="Ann", api_key=True)
    return user


def listed(user):
    return {one.id for one in user.client.models.list()}


def test_a_character_is_created_changed_deleted_and_created_again(agent, sidecar, model):
    ann = user_of_any_character(agent, sidecar)
    finn = sidecar.persona("finn")
    finn.set_character(card=json.dumps({"data": CARD}).encode(), model="large")
    ann.say([], "My sister is Liv. May I use the anvil?", model="finn")
    assert model.request["model"] == "large" and model.request["messages"][0]["content"].endswith("Finn forges for Ann.")
    assert "cursed" in model.recalled and listed(ann) >= {"mira", "finn"}
    finn.delete_character()
    with pytest.raises(openai.NotFoundError):
        ann.say([], "Hello", model="finn")
    # Each poll has its own user, or polling would use up the rate limit.
    wait_until(lambda: "finn" not in listed(user_of_any_character(agent, sidecar)), "the list to change")
    finn.set_character(prompt="You are Finn.")
    ann.say([], "Who is my sister?", model="finn")
    assert model.request["messages"][0]["content"] == "You are Finn." and "Liv" in model.recalled


def test_a_users_own_character_is_private_exported_and_erased(agent, sidecar, model):
    ann = user_of_any_character(agent, sidecar)
    neighbour = user_of_any_character(agent, sidecar, ann.name[:-1])
    sidecar.persona("rex").set_character(prompt="You are Ann's dog.", user=ann.name)
    ann.say([], "Sit!", model="rex/park")
    assert model.request["messages"][0]["content"] == "You are Ann's dog."
    assert "rex" in listed(ann) and "rex" not in listed(neighbour)
    for request in (lambda: neighbour.say([], "Sit!", model="rex"), lambda: neighbour.client.models.retrieve("rex")):
        with pytest.raises(openai.NotFoundError):
            request()
    assert "You are Ann's dog." in str(sidecar.documents.export(ann.name))
    sidecar.documents.erase(ann.name)
    assert sidecar.persona("rex").character(user=ann.name) is None


def test_a_late_character_does_not_bring_an_erased_user_back(sidecar):
    rex = sidecar.persona("rex")
    started_at = time.time() - 1
    rex.set_character(prompt="In time", user="eve", started_at=started_at)
    assert sidecar.documents.erase("eve").complete
    with pytest.raises(Conflict) as refusal:
        rex.set_character(prompt="Late", user="eve", started_at=started_at)
    assert refusal.value.code == "user_erased"
    assert rex.character(user="eve") is None
    assert sidecar.documents.erasure("eve").complete
    with pytest.raises(Conflict, match="user_erased"):
        rex.set_character(prompt="Late, without a start", user="eve")
    sidecar.documents.readmit("eve")
    rex.set_character(prompt="Returned", user="eve", started_at=time.time())
    assert rex.character(user="eve")["prompt"] == "Returned"


def test_a_user_whose_id_is_the_name_of_anothers_character_neither_exports_nor_erases_its_chats(agent, sidecar, model):
    ann = user_of_any_character(agent, sidecar)
    sidecar.persona("luna").set_character(prompt="You are Luna.", user=ann.name)
    ann.say([], "My sister is Liv.", model="luna")
    assert not sidecar.documents.export("luna").documents
    assert sidecar.documents.erase("luna").complete
    ann.say([], "Who is my sister?", model="luna")
    assert "User: My sister is Liv." in model.recalled.replace(" (Ann)", "")
    persona = sidecar.persona(sidecar.persona("luna").character(user=ann.name)["persona"])
    assert [chat.message_count for chat in persona.conversations(user=ann.name)] == [2, 2]
    assert "My sister is Liv." in str(sidecar.documents.export(ann.name))
    assert sidecar.documents.erase(ann.name).complete
    assert not list(persona.conversations(user=ann.name))


def test_a_key_must_grant_a_character_and_be_valid_to_list_it(agent, sidecar):
    ann = User(agent, sidecar)
    sidecar.persona("tove").set_character(prompt="You are Tove.", user=ann.name)
    assert "tove" not in listed(ann)
    with pytest.raises(openai.PermissionDeniedError):
        ann.say([], "Hello", model="tove")
    sidecar.revoke_api_keys(ann.name)
    with pytest.raises(openai.AuthenticationError):
        listed(ann)


@pytest.mark.parametrize("arguments", [{}, {"card": b"no card"}, {"prompt": "Hi", "user": ""}, {"prompt": "Hi", "user": "a/b"}])
def test_a_bad_character_is_refused(sidecar, arguments):
    with pytest.raises(InvalidRequest):
        sidecar.persona("bad").set_character(**arguments)
    assert sidecar.persona("bad").character() is None


def test_a_missing_user_neither_replaces_nor_deletes_the_shared_character(sidecar):
    pet = sidecar.persona("pet")
    pet.set_character(prompt="Shared")
    with pytest.raises(InvalidRequest, match="user: found None"):
        pet.set_character(prompt="Private", user=None)
    with pytest.raises(InvalidRequest, match="user: found None"):
        pet.delete_character(user=None)
    assert pet.character()["prompt"] == "Shared"
    pet.delete_character()
    assert pet.character() is None


@pytest.mark.parametrize("name", ["山田\u3000花子", "Witch 🧙\u200d♀️", "x" * 200], ids=["wide_space", "joined_emoji", "longest"])
def test_a_name_that_is_accepted_is_served(agent, sidecar, model, name):
    ann = user_of_any_character(agent, sidecar)
    sidecar.persona(name).set_character(prompt="You are odd.", user=ann.name)
    ann.say([], "Hello", model=name)
    assert model.request["messages"][0]["content"] == "You are odd." and ann.headers["Pilotfish-Stored"] == "true"


def test_a_name_that_is_too_long_to_serve_is_refused(sidecar):
    with pytest.raises(InvalidRequest, match="at most 200"):
        sidecar.persona("x" * 201).set_character(prompt="Hi")


def test_the_command_line_manages_a_character(agent, tmp_path):
    name = secrets.token_hex(4)
    card = tmp_path / "finn.json"
    card.write_text(json.dumps({"data": CARD}))

    def characters(command, *options):
        return pilotfish("characters", command, name, "--api", agent.addresses["api"][0], *options)

    assert characters("set", "--card", str(card), "--remember", "chat").returncode == 0
    stored = json.loads(characters("get").stdout)
    assert (stored["card"]["name"], stored["remember"]) == ("Finn", "chat")
    assert [characters("delete").returncode for _ in range(2)] == [0, 1]


@pytest.mark.slow
def test_the_list_is_bounded_and_has_what_a_key_names(agent, sidecar):
    for number in range(130):
        sidecar.persona(f"extra{number:03}").set_character(prompt="Hi")
    ann = User(agent, sidecar)
    ann.client.api_key = sidecar.user_token(ann.name, conversations={"extra129": "write", "nobody": "write"}, api_key=True)
    assert listed(ann) == {"extra129"}
    wait_until(lambda: len(listed(user_of_any_character(agent, sidecar))) == 101, "the list to fill")


@pytest.mark.slow
def test_a_character_is_served_in_another_region(model, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", "us-client", **model.sections() | {"api": {"timeout": "60s"}}) as regions:
        regions.client("eu").persona("tove").set_character(prompt="You are Tove.")
        away = user_of_any_character(regions.agents["us-client"], regions.client("us-client"))
        wait_until(lambda: "tove" in listed(away), "the character to arrive", interval_s=0.5)  # within the rate limit
        away.say([], "Hello", model="tove")
        assert model.request["messages"][0]["content"] == "You are Tove."


@pytest.mark.slow
def test_a_character_in_use_answers_while_postgresql_is_down(model):
    sections = model.sections() | {"api": {"listen": "127.0.0.1:0", "timeout": "10s"}}
    with (
        PostgresServer() as server,
        AgentProcess({**sections, "documents": {"postgres": server.url()}}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
    ):
        ann = user_of_any_character(agent, sidecar)
        sidecar.persona("tove").set_character(prompt="You are Tove.")
        transcript = ann.say([], "Hello", model="tove")
        server.kill()
        ann.say(transcript, "Are you there?", model="tove")
        assert model.request["messages"][0]["content"] == "You are Tove." and "mira" in listed(ann)


def test_a_story_may_have_an_ideographic_space(agent, sidecar):
    ann = User(agent, sidecar)
    ann.say([], "It is snowing.", model="mira/冬\u3000話")
    (chat,) = ann.persona.conversations(user=ann.name)
    assert chat.id.startswith(f"{ann.name}/story:冬\u3000話/")


def test_the_api_description_has_the_completions_routes(agent):
    paths = httpx.get(f"http://{agent.addresses['api'][0]}/v1/openapi.json").json()["paths"]
    assert {"/v1/chat/completions", "/v1/models/{name}", "/v1/api-keys/{name}"} <= paths.keys()
