"""Two people behind SillyTavern or Open WebUI are kept apart, or the refusal names the setting that does it.

By default, neither client sends `user` or a header that names one. SillyTavern has a key for each account. Open WebUI has one for all,
and names its users only with ENABLE_FORWARD_USER_INFO_HEADERS.
"""

import httpx
import pytest
import yaml

from pilotfish import InvalidRequest, Sidecar
from pilotfish.distributed.personas import MANAGER_USER as MANAGER
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.wait import BOUND_S

SECRET = "My divorce is in March."
QUESTION = "When is my divorce?"


def sillytavern(key, text):
    messages = [
        {"role": "system", "content": "Write Mira's next reply in a fictional chat between Mira and User."},
        {"role": "system", "content": "[Start a new Chat]"},
        {"role": "assistant", "content": "Welcome, traveller."},
        {"role": "user", "content": text},
    ]
    sampling = {"temperature": 1, "max_tokens": 300, "presence_penalty": 0, "frequency_penalty": 0, "top_p": 1}
    return {"Authorization": f"Bearer {key}".strip(), "User-Agent": "node-fetch"}, {"messages": messages, "stream": True, **sampling}


def open_webui(user, text):
    """Without a user, it has its default settings."""
    headers = {"Authorization": "Bearer unused", "User-Agent": "Python/3.11 aiohttp/3.12.15"}
    if user:
        headers |= {"X-OpenWebUI-User-Name": "User", "X-OpenWebUI-User-Id": user, "X-OpenWebUI-Chat-Id": str(len(text))}
    return headers, {"messages": [{"role": "user", "content": text}], "stream": True}


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    """It has the settings of our example, and the scripted model."""
    sections = model.sections()
    example = yaml.safe_load((ROOT / "config/completions.yaml").read_text())["completions"]
    sections["completions"] = example | {"upstream": sections["completions"]["upstream"]}
    with AgentProcess({**sections, "documents": {"data": str(tmp_path_factory.mktemp("clients"))}}) as process:
        yield process


def send(agent, request):
    headers, body = request
    url = f"http://{agent.addresses['api'][0]}/v1/chat/completions"
    return httpx.post(url, headers=headers, json={"model": "mira", **body}, trust_env=False, timeout=BOUND_S)


@pytest.mark.parametrize(
    ("client", "default", "remedy"),
    [(sillytavern, "", "user:NAME"), (sillytavern, "sk-123", "user:NAME"), (open_webui, "", "ENABLE_FORWARD_USER_INFO_HEADERS=true")],
)
def test_default_settings_are_refused_with_the_remedy(agent, model, client, default, remedy):
    calls = model.calls
    response = send(agent, client(default, SECRET))
    assert response.status_code == 400 and remedy in response.json()["error"]["message"]
    assert model.calls == calls


@pytest.mark.parametrize(("client", "ann", "bob"), [(sillytavern, "user:ann", "user:bob"), (open_webui, "7f3a", "c41d")])
def test_the_remedy_keeps_two_people_apart(agent, model, client, ann, bob):
    send(agent, client(ann, SECRET)).raise_for_status()
    send(agent, client(bob, QUESTION)).raise_for_status()
    assert SECRET not in str(model.request)
    send(agent, client(ann, QUESTION)).raise_for_status()
    assert SECRET in model.recalled


def test_nobody_can_act_as_the_managers_user(agent):
    for request in (
        sillytavern(f"user:{MANAGER}", QUESTION),
        sillytavern("user:pilotfish%3Amanager", QUESTION),
        open_webui(MANAGER, QUESTION),
    ):
        response = send(agent, request)
        assert response.status_code == 400 and "reserved" in response.text
    with Sidecar(agent.addresses["api"][0], timeout_s=BOUND_S) as sidecar:
        with pytest.raises(InvalidRequest, match="reserved"):
            sidecar.user_token(MANAGER, memories={"mira": "read"})
        sidecar.persona("mira").remember(SECRET, user=MANAGER)
        assert not sidecar.persona("mira").context(MANAGER, QUESTION).memories
