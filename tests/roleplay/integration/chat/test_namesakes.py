"""A user whose ID is also a persona's name exports and erases only their own data."""

import httpx
import pytest

from agent.cli.main import main
from tests.harness.completions import ScriptedModel
from tests.harness.documents.cells import Cells
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import BOUND_S, wait_until
from tests.roleplay.integration.chat_migrations.test_first_layout import Upgraded


def write_both(sidecar, name):
    """The user's five texts have `mine`, and the persona's four `theirs`."""
    persona = sidecar.persona(name)
    persona.add_message("bo/inn", "bo", "theirs: a question")
    persona.add_message("bo/inn", name, "theirs: a reply without a user")
    persona.remember("theirs: a memory", user="bo")
    persona.remember("theirs: lore", lore=True)
    persona.add_message(f"{name}/inn", "narrator", "mine: a chat with the namesake")
    persona.remember("mine: a memory", user=name)
    sidecar.persona("other").add_message(f"{name}/inn", name, "mine: another chat")
    sidecar.persona("other").add_message("hall", name, "mine: in a group")
    sidecar.documents.document("notes", name).put({"text": "mine: a note"})


def counts(export):
    return str(export).count("mine:"), str(export).count("theirs:")


def check_user_then_persona(sidecar, name):
    documents = sidecar.documents
    write_both(sidecar, name)
    assert counts(documents.export(name)) == (5, 0)
    assert counts(documents.export_persona(name)) == (2, 4)  # two of the user's texts are with this persona
    report = documents.erase(name, wait_s=BOUND_S)
    assert report.complete and "persona" in report.not_covered[-1]
    assert documents.erasure(name, wait_s=BOUND_S).complete
    assert counts(documents.export_persona(name)) == (0, 4)
    assert documents.erase_persona(name, wait_s=BOUND_S).complete
    assert counts(documents.export_persona(name)) == (0, 0)


def check_persona_then_user(sidecar, name):
    documents = sidecar.documents
    write_both(sidecar, name)
    assert documents.erase_persona(name, wait_s=BOUND_S).complete
    assert documents.persona_erasure(name, wait_s=BOUND_S).complete
    assert counts(documents.export_persona(name)) == (0, 0)
    assert counts(documents.export(name)) == (3, 0)
    assert "theirs:" not in str(documents.export("bo"))


@pytest.fixture(scope="module")
def region(tmp_path_factory):
    with ScriptedModel() as model:
        sections = {name: model.sections()[name] for name in ("services", "completions", "rooms")}
        with DocumentRegions(tmp_path_factory.mktemp("namesakes"), "eu", "eu-2", relayed=False, **sections) as region:
            yield region


def test_a_backend_chooses_between_the_user_and_the_whole_name(region):
    check_user_then_persona(region.client("eu"), "tove")


def test_a_personas_erasure_leaves_its_namesake_their_data_and_their_token(region):
    sidecar = region.client("eu")
    token = sidecar.user_token("saga", collections={"notes": "write"})
    sidecar.persona("saga").set_character(prompt="theirs: the character")
    sidecar.persona("saga").feel({"joy": 0.5})
    check_persona_then_user(sidecar, "saga")
    assert not sidecar.persona("saga").emotions()
    url = f"http://{region.agents['eu'].addresses['rooms'][0]}/v1/documents/notes/saga"
    headers = {"Authorization": f"Bearer {token}"}
    assert httpx.put(url, json={"text": "Hi"}, headers=headers, trust_env=False, timeout=BOUND_S).status_code == 200


def test_the_api_and_the_cli_cover_the_persona_only_on_request(region, capsys):
    write_both(region.client("eu"), "ylva")
    api = region.agents["eu"].addresses["api"][0]
    assert counts(httpx.get(f"http://{api}/v1/subjects/ylva", trust_env=False, timeout=BOUND_S).text) == (5, 0)
    for options, left in (([], (0, 4)), (["--persona"], (0, 0))):
        assert main(["documents", "erase", "ylva", "--api", api, "--wait", "50", *options]) == 0
        capsys.readouterr()
        main(["documents", "export", "ylva", "--api", api, "--persona"])
        assert counts(capsys.readouterr().out) == left


def test_a_user_token_never_covers_the_persona_also_in_a_repeated_erasure(region):
    sidecar = region.client("eu")
    write_both(sidecar, "oren")
    sidecar.persona("oren").set_character(prompt="theirs: the character")
    url = f"http://{region.agents['eu'].addresses['rooms'][0]}/v1/subjects/oren"
    token = sidecar.user_token("oren", export=True, erase=True)
    with httpx.Client(headers={"Authorization": f"Bearer {token}"}, trust_env=False, timeout=BOUND_S) as browser:
        assert counts(browser.get(url, params={"persona": "true"}).text) == (5, 0)
        assert counts(browser.get(url, params={"user_only": "false"}).text) == (5, 0)
        wait_until(lambda: browser.delete(url, params={"repeat_after": "1ms"}).status_code != 429, "the rate limit", interval_s=0.5)
    assert sidecar.documents.erasure("oren", wait_s=BOUND_S).complete
    for name in region.agents:
        assert counts(region.client(name).documents.export_persona("oren")) == (0, 5)


@pytest.mark.slow
def test_every_cell_spares_the_persona(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        cells.client("eu").persona("other").add_message("bo/inn", "bo", "This places the user")
        check_user_then_persona(cells.client("us"), "tove")
        check_persona_then_user(cells.client("us"), "saga")


@pytest.mark.slow
def test_migration_keeps_the_persona_while_the_users_erasure_is_pending(tmp_path):
    with Upgraded(tmp_path, "eu", "us") as regions:
        documents = regions.client("eu").documents
        write_both(regions.client("us"), "tove")
        assert counts(documents.export("tove", wait_s=BOUND_S, user_only=False)) == (5, 4)
        regions.cut()
        assert documents.erase("tove", wait_s=0).pending
        regions.upgrade()
        assert len(regions.client("eu").persona("tove").history("bo/inn")) == 2
        regions.heal()
        assert documents.erasure("tove", wait_s=BOUND_S).complete
        assert counts(documents.export_persona("tove", wait_s=BOUND_S)) == (0, 4)
