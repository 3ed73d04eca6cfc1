"""The section `chat`, and its former name `documents.personas`."""

import pytest

from agent.app.settings import ConfigError, parse, redacted
from agent.chat.config import ChatConfig


def problems_of(text):
    with pytest.raises(ConfigError) as raised:
        parse(text, {})
    return [(problem.path, problem.line) for problem in raised.value.problems]


def test_former_keys_add_to_the_section():
    settings = parse("documents: {data: d, personas: {messages_max: 5, half_life: 1h}}\nchat: {memories_max: 7, messages_max: 5}", {})
    assert settings.chat == ChatConfig(messages_max=5, half_life=3600, memories_max=7)


def test_two_values_for_one_setting_are_refused():
    text = "chat: {messages_max: 6}\ndocuments: {data: d, personas: {messages_max: 5}}"
    assert problems_of(text) == [("documents.personas.messages_max", 2)]


def test_problem_names_the_key_in_the_file():
    assert problems_of("documents:\n  data: d\n  personas: {half_life: 0}") == [("documents.personas.half_life", 3)]
    assert problems_of("documents: {data: d}\nchat: {half_life: 0}") == [("chat.half_life", 2)]


def test_chat_needs_documents():
    assert problems_of("chat: {messages_max: 5}") == [("chat", 1)]


def test_former_keys_hide_secrets_under_both_names():
    text = 'documents: {data: d, personas: {qdrant: "${QDRANT}", qdrant_api_key: the-api-key}}'
    settings = parse(text, {"QDRANT": "https://hidden.example"})
    assert (settings.chat.qdrant, settings.chat.qdrant_api_key) == ("https://hidden.example", "the-api-key")
    shown = str(redacted(settings))
    assert "hidden.example" not in shown and "the-api-key" not in shown


def test_embeddings_work_under_both_names():
    services = "services: {e: {hosts: [e], endpoints: ['127.0.0.1:1']}}\n"
    embeddings = "{embeddings: {upstream: 'http://e/v1', model: m}}"
    former = parse(f"{services}documents: {{data: d, personas: {embeddings}}}", {})
    assert former.chat == parse(f"{services}documents: {{data: d}}\nchat: {embeddings}", {}).chat
    assert former.chat.embeddings.model == "m"


def test_embeddings_need_a_model_and_a_url():
    problems = problems_of("documents: {data: d}\nchat: {embeddings: {upstream: 'https://e/v1'}}")
    assert {path for path, _ in problems} == {"chat.embeddings.model", "chat.embeddings.upstream"}
