"""The section `chat`."""

import pytest

from agent.app.settings import ConfigError, parse, redacted


def problems_of(text):
    with pytest.raises(ConfigError) as raised:
        parse(text, {})
    return [(problem.path, problem.line) for problem in raised.value.problems]


def test_problem_names_the_key_in_the_file():
    assert problems_of("documents: {data: d}\nchat: {half_life: 0}") == [("chat.half_life", 2)]


def test_chat_needs_documents():
    assert problems_of("chat: {messages_max: 5}") == [("chat", 1)]


def test_secrets_are_hidden():
    text = 'documents: {data: d}\nchat: {qdrant: "${QDRANT}", qdrant_api_key: the-api-key}'
    settings = parse(text, {"QDRANT": "https://hidden.example"})
    assert (settings.chat.qdrant, settings.chat.qdrant_api_key) == ("https://hidden.example", "the-api-key")
    shown = str(redacted(settings))
    assert "hidden.example" not in shown and "the-api-key" not in shown


def test_embeddings_need_a_model_and_a_url():
    problems = problems_of("documents: {data: d}\nchat: {embeddings: {upstream: 'https://e/v1'}}")
    assert {path for path, _ in problems} == {"chat.embeddings.model", "chat.embeddings.upstream"}
