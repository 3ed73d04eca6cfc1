"""Branches, paging, imports, recent chats and search behave the same on SQLite and PostgreSQL."""

from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from random import Random

import pytest

from agent.documents.replication.core.partitions import partition_of
from pilotfish import Conflict, InvalidRequest, Sidecar, TooLarge
from tests.harness.documents.stores import ENGINES, running_store

MESSAGES_MAX = 600


@pytest.fixture(scope="module", params=ENGINES)
def sidecar(request, tmp_path_factory):
    with (
        running_store(request.param, tmp_path_factory.mktemp("documents"), chat={"messages_max": MESSAGES_MAX}) as store,
        Sidecar(store.api, timeout_s=30) as client,
    ):
        yield client


@pytest.fixture
def persona(sidecar, request):
    return sidecar.persona(request.node.name)


def texts(messages):
    return [message.content for message in messages]


def numbered(count, start=0):
    return [{"id": f"m{number}", "author": "ann", "content": str(number), "time": 1e9 + number} for number in range(start, start + count)]


def test_editing_a_question_starts_a_branch(persona):
    _, question, answer = (persona.add_message("c", "ann", text) for text in ("Hi", "Cats?", "Meow"))
    watch = persona.watch("c")
    next(watch)
    edited = persona.add_alternative("c", question, "ann", "Dogs?", branch=True)
    change = next(watch)
    assert change.reset and texts(change.messages) == ["Hi", "Dogs?"]
    persona.add_message("c", "mira", "Purr", reply_to=answer)  # late, so it stays with its cause
    persona.add_message("c", "mira", "Woof")
    assert texts(next(watch).messages) == ["Woof"]
    with pytest.raises(Conflict):
        persona.add_alternative("c", answer, "ann", "Hiss", branch=True)
    persona.edit_message("c", question, selected=question)
    assert texts(persona.history("c")) == ["Hi", "Cats?", "Meow", "Purr"]
    assert next(persona.conversations(all_users=True)).last_message.content == "Purr"
    assert len(persona.history("c", all_branches=True)) == 5
    persona.delete_alternative("c", question, question)
    assert texts(persona.history("c")) == ["Hi", "Dogs?", "Woof"] and persona.message("c", question).selected == edited


def test_an_alternative_without_branch_keeps_the_later_messages(persona):
    first, _ = (persona.add_message("c", "ann", text) for text in ("One", "Two"))
    persona.add_alternative("c", first, "ann", "Uno")
    assert texts(persona.history("c")) == ["Uno", "Two"]


def test_history_follows_a_tree_of_random_edits(persona):
    """The model is a tree in which each alternative has its own next message."""
    random, root = Random(7), {"next": None}

    def path():
        node, found = root["next"], []
        while node is not None:
            found.append(node)
            node = node["versions"][node["selected"]]["next"]
        return found

    for step in map(str, range(80)):
        shown = path()
        action, node = (random.random(), random.choice(shown)) if shown else (0, None)
        if action < 0.5:
            name = persona.add_message("c", "ann", step)
            last = shown[-1]["versions"][shown[-1]["selected"]] if shown else root
            last["next"] = {"id": name, "selected": name, "versions": {name: {"text": step, "next": None}}}
        elif action < 0.7:
            node["selected"] = persona.add_alternative("c", node["id"], "ann", step, branch=True)
            node["versions"][node["selected"]] = {"text": step, "next": None}
        else:
            node["selected"] = random.choice(list(node["versions"]))
            persona.edit_message("c", node["id"], selected=node["selected"], branch=True)
        expected = [node["versions"][node["selected"]]["text"] for node in path()]
        assert texts(persona.history("c", 3)) == expected[-3:] and texts(persona.history("c", oldest=True)) == expected


def test_pages_pass_over_a_long_branch(persona):
    persona.import_messages("c", numbered(300))
    persona.add_alternative("c", "m1", "ann", "edited", branch=True)
    persona.add_message("c", "ann", "new")
    assert texts(persona.history("c", 3)) == texts(persona.history("c", 3, oldest=True)) == ["0", "edited", "new"]


def test_deleting_a_version_deletes_its_long_and_nested_branches(persona):
    persona.import_messages("c", numbered(450))
    persona.add_alternative("c", "m300", "ann", "nested", branch=True)
    persona.add_message("c", "ann", "hidden twice")
    persona.edit_message("c", "m300", selected="m300")
    persona.add_alternative("c", "m1", "ann", "edited", branch=True)
    persona.add_message("c", "ann", "new")
    persona.delete_alternative("c", "m1", "m1")
    assert texts(persona.history("c", all_branches=True)) == ["0", "edited", "new"]


def test_concurrent_pops_get_different_messages(persona):
    persona.import_messages("c", numbered(5))
    with ThreadPoolExecutor(6) as pool:
        popped = list(pool.map(persona.pop_message, ["c"] * 6))
    assert sorted(texts(filter(None, popped))) == list("01234")


def test_recent_chats_include_those_of_others_in_the_users_partition(sidecar, persona):
    names = (f"host{number}" for number in range(10_000))
    hall, host = islice((name for name in names if partition_of(name) == partition_of("gwen")), 2)
    for chat in (hall, f"{host}/1"):
        persona.add_message(chat, "gwen", "Hello", id="hers")
        persona.add_message(chat, host, "Welcome")
    assert [chat.id for chat in sidecar.recent_conversations("gwen")] == [f"{host}/1", hall]
    persona.delete_message(f"{host}/1", "hers")
    assert [chat.id for chat in sidecar.recent_conversations("gwen")] == [hall]
    sidecar.documents.erase("gwen")
    assert list(sidecar.recent_conversations("gwen")) == []


def test_pages_forwards_and_reads_one_message(persona):
    persona.import_messages("c", numbered(5))
    first = persona.history("c", 2, oldest=True)
    assert texts(first) == ["0", "1"] and texts(persona.history("c", 2, after="m1")) == ["2", "3"]
    assert texts(persona.history("c", after=first[-1].position)) == ["2", "3", "4"]
    persona.delete_message("c", "m1")
    assert texts(persona.history("c", 1, after=first[-1].position)) == ["2"]
    assert (persona.message("c", "m0"), persona.message("c", "m1")) == (first[0], None)
    with pytest.raises(InvalidRequest):
        persona.history("c", before="m3", after="m0")


def test_an_import_keeps_times_and_can_be_repeated(sidecar, persona):
    assert persona.import_messages("c", numbered(250), user="importer", metadata={"title": "Old"}) == 250
    persona.patch_conversation_metadata("c", {"title": "Renamed"})
    assert persona.import_messages("c", numbered(260), user="importer", metadata={"title": "Old"}) == 10
    history = persona.history("c", 1000)
    assert [message.time for message in history] == [1e9 + number for number in range(260)]
    assert len({message.position for message in history}) == 260 and next(persona.conversations(all_users=True)).metadata == {
        "title": "Renamed"
    }
    with pytest.raises(TooLarge, match="messages_max"):
        persona.import_messages("c", numbered(MESSAGES_MAX, 260), user="importer")
    assert persona.history("c", 1, oldest=True)[0].id == "m0"
    sidecar.documents.erase("importer")
    assert persona.history("c") == []


def test_recent_chats_span_personas(sidecar):
    for number in range(105):
        message = {"id": "m", "author": "bot", "content": "Hello", "time": 1e9 + number // 2}
        sidecar.persona(f"p{number % 3}").import_messages(f"rita/{number:03}", [message], user="rita")
    sidecar.persona("p0").add_message("hall", "rita", "Anyone?")
    sidecar.persona("p0").add_message("rita/000", "bot", "Still there?")
    sidecar.persona("p0").add_message("rita2/000", "rita2", "Not hers")
    sidecar.persona("p2").delete_conversation("rita/104")
    recent = list(sidecar.recent_conversations("rita"))
    assert [chat.id for chat in recent[:2]] == ["rita/000", "hall"] and len({chat.id for chat in recent}) == len(recent) == 105
    times = [chat.last_message.time for chat in recent]
    assert times == sorted(times, reverse=True)


def test_search_follows_edits_branches_and_erasure(sidecar):
    def found(query, user="sam"):
        return [(match.persona, match.conversation, match.message.content) for match in sidecar.search_messages(user, query)]

    mira, finn = sidecar.persona("mira"), sidecar.persona("finn")
    first = mira.add_message("sam/1", "sam", "We hiked with my sisters")
    mira.add_message("sam/1", "mira", "東京はどうでしたか", user="sam")
    mira.add_message("tom/1", "tom", "My sister hikes too")
    finn.add_message("guild", "sam", "Hello")
    finn.add_message("guild", "uma", "A hike, anyone?")
    assert found("hiking sister") == [("mira", "sam/1", "We hiked with my sisters"), ("finn", "guild", "A hike, anyone?")]
    assert len(found("東京")) == 1 and found("dragon") == found("the") == []
    mira.add_alternative("sam/1", first, "sam", "We saw a dragon", branch=True)
    sidecar.documents.erase("uma")
    assert found("hiking sister 東京") == [] and len(found("dragons")) == 1
    sidecar.documents.erase("sam")
    assert found("dragon hello") == [] and len(found("sister", "tom")) == 1
