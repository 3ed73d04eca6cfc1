import pytest

from tests.harness.completions import ScriptedModel
from tests.harness.embeddings import EmbeddingServer
from tests.roleplay.integration.chat_lifecycle.deployment import embed_without_words


@pytest.fixture
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture
def sections(model):
    """No character is configured, so the endpoint serves only those that the scenario stores."""
    with EmbeddingServer(embed_without_words) as embedder:
        completions = {"upstream": "http://llm/v1", "model": "small"}
        yield embedder.added_to({"api": {"timeout": "60s"}, "services": model.sections()["services"], "completions": completions})
