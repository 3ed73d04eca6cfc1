"""Three regions of real agents: partitions, consistency levels, restrictions and erasure."""

import re

import pytest

from pilotfish import Conflict, InvalidRequest, Unavailable, Update
from tests.harness.documents.regions import DocumentRegions, impatiently
from tests.harness.wait import wait_until

COLLECTIONS = {
    "private": {"regions": ["eu", "us"]},
    "adaptive": {"consistency": "bounded", "max_staleness": "1ms", "fallback": "causal"},
    "scores": {"resolvers": {"best.*": "max", "mean": "statistics:fmean"}},
}


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with DocumentRegions(tmp_path_factory.mktemp("regions"), "eu", "us", "ap", documents={"collections": COLLECTIONS}) as fleet:
        yield fleet


@pytest.fixture
def regions(fleet):
    yield fleet
    fleet.heal()


def synced(client, collection, name):
    """The document, including every write acknowledged anywhere before this call."""
    return client.documents.document(collection, name, max_staleness_s=0).get()


def on_disk(regions, name, text):
    return any(text.encode() in file.read_bytes() for file in (regions.directory / name).iterdir())


def test_persona_converges_after_a_partition(regions):
    eu, us = regions.client("eu"), regions.client("us")
    here, there = eu.persona("mira"), us.persona("mira")
    question = here.add_message("inn", "ann", "Any rooms?")
    there.add_message("inn", "mira", "One left.", reply_to=question)
    regions.cut()
    here.feel({"joy": 0.5})
    there.feel({"joy": 0.25, "fear": -0.5})
    here.remember("Ann likes dragons", importance=0.9, lore=True)
    there.remember("It rained", importance=0.1, lore=True)
    unseen = here.add_message("inn", "ann", "Hello?")
    with pytest.raises(Conflict, match="has not arrived"):
        impatiently(lambda: regions.client("us", 1.0).persona("mira").add_message("inn", "mira", "Yes?", reply_to=unseen))
    assert here.emotions() == {"joy": 0.5}
    assert regions.agents["eu"].metric("pilotfish_documents_backlog_changes", peer_region="us") >= 2
    regions.heal()
    for client, persona in ((eu, here), (us, there)):
        synced(client, "personas", "mira")
        assert persona.emotions() == {"joy": 0.75, "fear": -0.5}
        assert [memory.content for memory in persona.recall()] == ["Ann likes dragons", "It rained"]
        assert [message.content for message in persona.history("inn")] == ["Any rooms?", "One left.", "Hello?"]
    assert regions.status("us")["lag_ms"] > 0


def test_regenerations_merge_and_a_watch_follows_its_user(regions):
    eu, us = regions.client("eu"), regions.client("us")
    here, there = eu.persona("rook"), us.persona("rook")
    reply = here.add_message("inn", "rook", "first")
    synced(us, "personas", "rook")
    regions.cut()
    here.add_alternative("inn", reply, "rook", "from eu")
    there.add_alternative("inn", reply, "rook", "from us")
    there.add_message("inn", "ann", "meanwhile", id="late")
    here.add_message("inn", "ann", "latest", id="last")
    cursor = next(here.watch("inn")).cursor
    regions.heal()
    for client, persona in ((eu, here), (us, there)):
        synced(client, "personas", "rook")
        change = next(persona.watch("inn", after=cursor))
        assert not change.reset and [message.content for message in change.messages] == ["from us", "meanwhile"]
        assert [one.content for one in change.messages[0].alternatives] == ["first", "from eu", "from us"]
    merged = here.history("inn")
    here.add_message("inn", "ann", "this write stores the merged message")
    assert here.history("inn")[:3] == merged == there.history("inn")[:3]


def texts(persona, conversation, **options):
    return [message.content for message in persona.history(conversation, **options)]


def test_messages_written_into_a_deleted_branch_go_unless_an_edit_keeps_it(regions):
    eu, us = regions.client("eu"), regions.client("us")
    here, there = eu.persona("lia"), us.persona("lia")
    versions = {}
    for chat in ("ida/kept", "ida/gone"):
        here.add_message(chat, "ida", "France?", id="q")
        here.add_message(chat, "lia", "Paris")
        versions[chat] = here.add_alternative(chat, "q", "ida", "Spain?", branch=True)
    synced(us, "personas", "lia")
    regions.cut()
    for chat, version in versions.items():
        there.add_message(chat, "lia", "Mad")
        here.delete_alternative(chat, "q", version)
        there.add_message(chat, "lia", "rid")
    there.edit_message("ida/kept", "q", content="And Spain?")
    regions.heal()
    for persona in (there, here):
        wait_until(lambda persona=persona: texts(persona, "ida/gone", all_branches=True) == ["France?", "Paris"], "the pruning")
    synced(eu, "personas", "lia")
    assert texts(here, "ida/kept", all_branches=True) == ["And Spain?", "Paris", "Mad", "rid"]


def test_both_of_two_concurrent_branches_can_be_selected(regions):
    eu, us = regions.client("eu"), regions.client("us")
    here, there = eu.persona("lia"), us.persona("lia")
    here.add_message("ida/both", "ida", "France?", id="q")
    synced(us, "personas", "lia")
    regions.cut()
    branches = {}
    for persona, question, answer in ((here, "Spain?", "Madrid"), (there, "Italy?", "Rome")):
        branches[persona.add_alternative("ida/both", "q", "ida", question, branch=True)] = [question, answer]
        persona.add_message("ida/both", "lia", answer)
    regions.heal()
    synced(eu, "personas", "lia")
    for version, expected in branches.items():
        here.edit_message("ida/both", "q", selected=version, branch=True)
        assert texts(here, "ida/both") == expected


@pytest.mark.slow
def test_third_region_spares_a_branch_whose_keeping_edit_has_not_arrived(tmp_path):
    chat = "ida/kept"
    with DocumentRegions(tmp_path, "eu", "us", "ap") as regions:

        def lia(name):
            return regions.client(name).persona("lia")

        lia("eu").add_message(chat, "ida", "France?", id="q")
        version = lia("eu").add_alternative(chat, "q", "ida", "Spain?", branch=True)
        synced(regions.client("us"), "personas", "lia")
        regions.agents["eu"].kill()
        lia("us").add_message(chat, "lia", "Madrid")
        wait_until(lambda: "Madrid" in texts(lia("ap"), chat), "the reply")
        regions.cut()
        lia("us").edit_message(chat, "q", content="And Spain?")
        regions.agents["us"].kill()
        regions.start("eu")
        lia("eu").delete_alternative(chat, "q", version)
        regions.heal()
        wait_until(lambda: texts(lia("ap"), chat) == ["France?"], "the deletion")
        regions.start("us")
        wait_until(lambda: "And Spain?" in str(lia("ap").history(chat)), "the edit")
        assert "Madrid" in texts(lia("ap"), chat, all_branches=True)


def test_forgotten_memory_is_not_restored_by_a_concurrent_move(regions):
    eu, us = regions.client("eu"), regions.client("us")
    memories = {name: {"id": name, "content": name, "importance": 1, "time": 0, "user": None} for name in ("kept", "forgotten", "changed")}
    update = Update()
    for name, memory in memories.items():
        update.set(["memories", name], memory)
    eu.documents.document("personas", "wren/memories").update(update)
    synced(us, "personas", "wren")
    regions.cut()
    eu.persona("wren").forget("forgotten")
    eu.persona("wren").remember("new text", id="changed", importance=0.9, lore=True)
    us.persona("wren").remember("another", importance=0, lore=True)
    regions.heal()
    for client in (eu, us):
        wait_until(lambda client=client: synced(client, "personas", "wren/memories") is None, "the memories to get their own documents")
        assert [memory.content for memory in client.persona("wren").recall()] == ["new text", "kept", "another"]


def test_unmet_levels_fail_or_fall_back(regions):
    eu, us = regions.client("eu").documents, regions.client("us", 0.4).documents
    regions.cut()
    eu.document("notes", "a").update(Update().set("text", "new"))
    with pytest.raises(Unavailable, match=r"bounded cannot be met: not in sync with .*eu/eu"):
        impatiently(lambda: us.document("notes", "a", max_staleness_s=0).get())
    with pytest.raises(Unavailable, match="needs `consensus`"):
        impatiently(lambda: us.document("notes", "a", consistency="strong").get())
    us.resume(eu.session)
    with pytest.raises(Unavailable, match="causal cannot be met"):
        impatiently(lambda: us.document("notes", "a").update(Update().set("text", "refused")))
    assert impatiently(us.document("notes", "a", consistency="eventual").get) is None
    receipt = impatiently(lambda: regions.client("us", 2.0).documents.document("adaptive", "a").update(Update().increment("n")))
    assert (receipt.consistency, receipt.degraded) == ("causal", True)
    regions.heal()
    assert regions.client("us").documents.new_session(us.session).document("notes", "a").get().value == {"text": "new"}


@pytest.mark.slow
def test_only_requests_without_a_timeout_fail_at_once_in_a_lasting_outage(regions):
    eu = regions.client("eu").documents
    regions.cut()
    eu.document("notes", "lasting").put({"text": "new"})
    default = regions.client("us", None).documents

    def error_of(document):
        with pytest.raises(Unavailable) as refused:
            document.get()
        return refused.value.detail

    bounded = default.document("notes", "lasting", max_staleness_s=0)
    causal = default.new_session(eu.session).document("notes", "lasting")
    for document in (bounded, causal):
        wait_until(lambda document=document: re.search("eu/eu.*unreachable for several seconds[^;]*$", error_of(document)), "a refusal")
    assert default.document("notes", "lasting").get() is None, "other sessions do not need that replica"
    assert "unreachable" not in error_of(regions.client("us", 1.0).documents.document("notes", "lasting", max_staleness_s=0))
    regions.heal()
    assert synced(regions.client("us"), "notes", "lasting").value == {"text": "new"}


def test_conflicts_are_visible_until_resolved(regions):
    eu, us = regions.client("eu"), regions.client("us")
    regions.cut()
    for client, name, score in ((eu, "Ann", 9), (us, "Bob", 4)):
        update = Update().set("winner", name, multi=True).set("best.round", score, multi=True).set("mean", score)
        client.documents.document("scores", "final").update(update)
    regions.heal()
    merged = synced(eu, "scores", "final")
    assert (merged.value["best"], merged.value["mean"]) == ({"round": 9}, 6.5)
    assert [(conflict.path, sorted(conflict.values)) for conflict in merged.conflicts] == [(["winner"], ["Ann", "Bob"])]
    assert [document.id for document in eu.documents.scan("scores", conflicts=True)] == ["final"]
    wait_until(lambda: regions.agents["eu"].metric("pilotfish_documents_conflicts") == 1, "the conflict metric")
    eu.documents.document("scores", "final").update(Update().set("winner", "Ann", multi=True))
    assert synced(us, "scores", "final").conflicts == []
    assert list(us.documents.scan("scores", conflicts=True)) == []


def test_third_region_relays_only_what_it_may_hold(regions):
    eu, us = regions.client("eu"), regions.client("us")
    regions.cut("eu", "us")
    eu.documents.document("private", "p").update(Update().set("text", "restricted-text"))
    eu.documents.document("public", "p").update(Update().set("text", "public-text"))
    assert synced(us, "public", "p").value == {"text": "public-text"}
    assert us.documents.document("private", "p").get() is None
    with pytest.raises(InvalidRequest, match="restricted to eu, us"):
        regions.client("ap").documents.document("private", "p").get()
    regions.heal()
    assert synced(us, "private", "p").value == {"text": "restricted-text"}
    assert on_disk(regions, "ap", "public-text") and not on_disk(regions, "ap", "restricted-text")


def test_erasure_reaches_every_disk(regions):
    eu, us, ap = map(regions.client, ("eu", "us", "ap"))
    eu.documents.document("private", "zoe").update(Update().set("address", "zoe-secret-old"))
    eu.documents.document("private", "zoe").update(Update().set("address", "zoe-secret-new"))
    eu.persona("bard").remember("zoe-secret-memory", user="zoe")
    eu.persona("bard").remember("kept", lore=True)
    export = us.documents.export("zoe", wait_s=30)
    assert export.complete and [document["id"] for document in export.documents] == ["bard/memories", "zoe"]
    assert ap.documents.export("zoe", wait_s=0).restricted == {"private": ["eu", "us"]}
    regions.cut()
    assert ap.documents.erase("zoe", wait_s=0).pending == ["eu/eu", "us/us"]
    us.persona("bard").add_message("inn", "zoe", "zoe-secret-concurrent")
    ap.documents.readmit("zoe")
    ap.documents.document("public", "zoe").update(Update().set("registered", "again"))
    regions.heal()
    assert ap.documents.erasure("zoe", wait_s=30).confirmed == ["ap/ap", "eu/eu", "us/us"]
    assert [document["value"] for document in eu.documents.export("zoe", wait_s=30).documents] == [{"registered": "again"}]
    assert [memory.content for memory in us.persona("bard").recall()] == ["kept"]
    wait_until(lambda: not any(on_disk(regions, name, "zoe-secret") for name in regions.agents), "the files to be purged")
