"""A user's memories all stay, and thousands of them are searched in the owner's cache."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from agent.documents.search.vectors import SKETCHED_RECORDS_MIN
from agent.roleplay.chat.memory_page.api import LISTED_MAX
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.embeddings import EmbeddingServer, embed_concepts
from tests.harness.wait import BOUND_S
from tests.roleplay.integration.search.test_meaning import CHANGE, QUESTION, running

FIRST = "My sister is called Liv."


def remember_many(persona, count):
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda number: persona.remember(f"Go on, part {number}.", user="ann"), range(count)))


def test_the_first_of_many_memories_stays_until_its_user_forgets_it(tmp_path):
    with (
        ScriptedModel() as model,
        AgentProcess({**model.sections(), "documents": {"data": str(tmp_path)}}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=BOUND_S) as sidecar,
    ):
        mira = sidecar.persona("mira")
        first = mira.remember(FIRST, user="ann")
        of_bob = mira.remember("Has a brother", user="bob")
        remember_many(mira, LISTED_MAX + 10)
        assert [memory.content for memory in mira.recall(query="Do you know my sister?", user="ann")] == [FIRST]

        key = sidecar.user_token("ann", conversations={"mira": "write"}, api_key=True, manage_memory=True)
        url = f"http://{agent.addresses['rooms'][0]}/v1/memory/mira/forget"
        with httpx.Client(headers={"Authorization": f"Bearer {key}"}, trust_env=False, timeout=BOUND_S) as page:
            assert [page.post(url, json={"fact": fact}).status_code for fact in (of_bob, first)] == [404, 200]
        assert not mira.recall(query="sister", user="ann")
        assert len(mira.recall(user="bob")) == 1


@pytest.mark.slow
def test_cached_vectors_follow_new_changed_and_forgotten_memories(tmp_path):
    with EmbeddingServer(embed_concepts) as server, running(tmp_path, server, wait="30s") as owner:
        mira = owner.mira

        def recalled(question=QUESTION):
            owner.settle()
            return [memory.content for memory in mira.recall(1, query=question, user="ann")]

        mira.remember(CHANGE, user="ann", id="ann/home")
        mira.remember("Has a rabbit", user="bob")
        remember_many(mira, SKETCHED_RECORDS_MIN + 50)
        assert [recalled() for _ in range(3)] == [[CHANGE]] * 3  # while the cache fills, and from it
        assert recalled("Which pet?") == []
        mira.remember("Has a hound", user="ann")
        assert recalled("Which pet?") == ["Has a hound"]
        mira.remember("Owns a boat", user="ann", id="ann/home")
        assert (recalled(), recalled("Which ship?")) == ([], ["Owns a boat"])
        mira.forget("ann/home")
        assert recalled("Which ship?") == []
