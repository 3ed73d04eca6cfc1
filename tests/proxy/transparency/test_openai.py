"""The openai SDK: completions, token streams and its own retries."""

import json

import pytest

from tests.proxy.transparency.clients import openai_client, script

pytestmark = pytest.mark.xdist_group("transparency")

PROMPT = {"model": "test", "messages": [{"role": "user", "content": "Hello"}]}


def complete(path, **steps):
    text = json.dumps({"choices": [{"message": {"content": "Grüße"}}]})
    headers = script(text=text, headers=[("Content-Type", "application/json"), ("Retry-After-Ms", "1")], **steps)
    with openai_client(path) as client:
        return client.chat.completions.create(**PROMPT, extra_headers=headers).choices[0].message.content


def stream(path, **steps):
    event = json.dumps({"choices": [{"delta": {"content": "la"}}]})
    headers = script(text=f"data: {event}\n\n", headers=[("Content-Type", "text/event-stream")], **steps)
    with openai_client(path) as client:
        return [chunk.choices[0].delta.content for chunk in client.chat.completions.create(**PROMPT, stream=True, extra_headers=headers)]


def warm_up(deployment):
    """The SDK imports modules and builds its models on first use. Do that in one thread."""
    complete(deployment.paths[0])
    stream(deployment.paths[0], pieces=1)


@pytest.fixture(autouse=True)
def warm_sdk(deployment, no_ambient_proxy):
    warm_up(deployment)


def test_completion_and_stream(deployment):
    assert deployment.compare(lambda path: (complete(path), stream(path, pieces=20, gap=0.005))) == ("Grüße", ["la"] * 20)


@pytest.mark.parametrize("status", [429, 503])
def test_sdk_retries_are_not_multiplied(deployment, tmp_path, status):
    import openai

    def scenario(path):
        log = tmp_path / path.name
        with pytest.raises(openai.APIStatusError) as caught:
            complete(path, status=status, log=str(log))
        return caught.value.status_code, log.read_text().count("called")

    assert deployment.compare(scenario) == (status, 3)
