"""Each user's owner serves a persona's lore, mood and character from its own copy, which is never out of date."""

import signal

import pytest

from agent.documents.replication.core.partitions import assign, partition_of
from loadtest.users.builds import release_build
from tests.harness.documents.networks import BesideRelease
from tests.harness.documents.regions import DocumentRegions
from tests.harness.embeddings import EmbeddingServer
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

HOME, HOLDER, CLIENT = "eu", "eu-2", "eu-client"
OWNERS = assign(frozenset({f"eu/{HOME}", f"eu/{HOLDER}"}))


def names_at(owner, prefix):
    return (name for number in range(1000) if OWNERS[partition_of(name := f"{prefix}{number}")] == f"eu/{owner}")


ANN, BOB = next(names_at(HOLDER, "ann")), next(names_at(HOME, "bob"))
PERSONAS = names_at(HOME, "mira")


class Popular:
    """A persona at `HOME`, where Bob is too. Ann is at `HOLDER`."""

    def __init__(self, region):
        name = next(PERSONAS)
        self.region = region
        self.at_home = region.client(HOME).persona(name)
        self._at_holder = region.client(HOLDER).persona(name)
        self.at_client = region.client(CLIENT).persona(name)

    def context(self, query="dragon"):
        return self._at_holder.context(ANN, query, prompt=True)

    def lore(self, query="dragon"):
        return [fact.content for fact in self.context(query).lore]

    def wait_for_copies(self):
        """Wait until Ann's owner asks no other agent."""

        def forwarded():
            return self.region.agents[HOLDER].metric("pilotfish_documents_forwarded_total")

        def is_served_alone():
            before = forwarded()
            self.context()
            return forwarded() == before

        wait_until(is_served_alone, "a context without a call to the persona's owner")


@pytest.fixture(scope="module")
def region(tmp_path_factory):
    with PostgresServer() as server, EmbeddingServer() as embedder:
        options = {"postgres": {"eu": server.url()}, "relayed": False, **embedder.added_to({}, wait="30s")}
        with DocumentRegions(tmp_path_factory.mktemp("region"), HOME, HOLDER, CLIENT, "us", **options) as region:
            yield region


def wait_embedded(region):
    wait_until(lambda: not region.status(HOME)["embeddings"]["pending"], "the embeddings")


def test_a_copy_gives_the_same_lore_as_its_owner(region):
    mira = Popular(region)
    for number in range(30):
        mira.at_home.remember(f"The dragon won race {number}", lore=True, importance=number / 40)
    mira.at_home.remember("Never lie", lore=True, importance=1.0)
    mira.at_home.remember("A dragon of another tale", lore=True, metadata={"story": "other"})
    mira.wait_for_copies()
    mira.at_home.remember("Has a brother", lore=True, importance=0.0)
    mira.at_home.remember("Bob's own dragon", user=BOB)
    wait_embedded(region)
    mira.wait_for_copies()
    for query in ("dragon", "race 7", "family"):
        copied, original = mira.context(query), mira.at_home.context(BOB, query, prompt=True)
        assert (copied.lore, copied.pins) == (original.lore, original.pins)
        assert [pin.content for pin in copied.pins] == ["Never lie"] and not copied.memories
    assert "Has a brother" in mira.lore("family")


def test_every_change_is_in_the_next_context(region):
    mira = Popular(region)
    mira.wait_for_copies()
    mira.at_home.remember("The dragon is red", lore=True, id="color")
    assert mira.lore() == ["The dragon is red"]
    mira.wait_for_copies()
    mira.at_home.remember("The dragon is green", lore=True, id="color")
    assert mira.lore() == ["The dragon is green"]
    mira.wait_for_copies()
    mira.at_home.feel({"joy": 0.5})
    assert mira.context().mood == {"joy": 0.5}
    for prompt in ("You are kind.", "You are stern."):
        mira.wait_for_copies()
        mira.at_home.set_character(prompt=prompt)
        assert prompt in str(mira.context().messages)
        assert prompt in str(mira.at_client.context(ANN, "dragon", prompt=True).messages)
    mira.wait_for_copies()
    mira.at_home.forget("color")
    assert mira.lore() == []
    mira.wait_for_copies()
    mira.at_home.delete_character()
    assert "stern" not in str(mira.context().messages)


def test_another_regions_change_reaches_the_copy(region):
    mira = Popular(region)
    mira.at_home.remember("The dragon is red", lore=True, id="color")
    mira.wait_for_copies()
    in_us = region.client("us").persona(mira.at_home.name)
    wait_until(lambda: in_us.recall(lore=True), "the lore in the other region")
    in_us.forget("color")
    wait_until(lambda: not mira.at_home.recall(lore=True), "the deletion at the persona's owner")
    assert mira.lore() == []


def test_a_paused_holder_neither_delays_forgetting_nor_misses_it(region):
    mira = Popular(region)
    mira.at_home.remember("The dragon is red", lore=True, id=f"{BOB}/color")
    mira.wait_for_copies()
    region.agents[HOLDER].signal(signal.SIGSTOP)
    try:
        mira.at_home.forget(f"{BOB}/color")
    finally:
        region.agents[HOLDER].signal(signal.SIGCONT)
    assert mira.lore() == []


@pytest.mark.slow
@pytest.mark.parametrize("released", [HOME, HOLDER])
def test_changes_take_effect_at_once_beside_a_released_owner(tmp_path, released):
    network = BesideRelease(release_build(compiled=False), released=[released])
    with (
        PostgresServer() as server,
        DocumentRegions(tmp_path, HOME, HOLDER, CLIENT, postgres={"eu": server.url()}, relayed=False, over=network) as region,
    ):
        mira = Popular(region)
        for color in ("red", "green", "blue"):
            mira.at_client.remember(f"The dragon is {color}", lore=True, id="color")
            mira.at_client.set_character(prompt=f"You like {color}.")
            for _ in range(5):
                context = mira.at_client.context(ANN, "dragon", prompt=True)
                assert [fact.content for fact in context.lore] == [f"The dragon is {color}"]
                assert f"You like {color}." in str(context.messages)
