"""A region whose agents own the partitions of one PostgreSQL database, with a client that has no store."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from agent.cli.main import main
from agent.documents.consistency.levels import VERSION_ENTRIES_MAX
from pilotfish import CompareFailed, Update
from tests.harness.documents.live import LiveClient
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

OWNERS = ("eu", "eu-2")
NAMES = ("eu-client", *OWNERS)  # the client starts before there is any owner


@pytest.fixture(scope="module")
def region(tmp_path_factory):
    with PostgresServer() as server:
        server.query("CREATE ROLE app LOGIN PASSWORD 'secret'")
        server.query("CREATE SCHEMA pilotfish_documents AUTHORIZATION app")
        server.query("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn FROM PUBLIC")  # as on some managed services
        postgres = {"eu": server.url(user="app")}
        sections = {"documents": {"collections": {"ranks": {"indexes": ["score"]}}}, "chat": {"memories_max": 10, "messages_max": 1000}}
        with DocumentRegions(tmp_path_factory.mktemp("region"), *NAMES, postgres=postgres, relayed=False, **sections) as region:
            yield region


def test_every_agent_serves_every_document(region, capsys):
    clients = [region.client(name) for name in NAMES]
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda n: clients[n % 3].documents.document("tills", str(n % 20)).update(Update().increment("gold")), range(60)))
    for client in clients:
        assert [client.documents.document("tills", str(n)).get().value for n in range(20)] == [{"gold": 3}] * 20
    assert region.agents["eu-client"].metric("pilotfish_documents_forwarded_total") >= 40
    wait_until(lambda: region.status("eu-client")["partitions"] == {"eu/eu": 16, "eu/eu-2": 16}, "an even assignment")
    main(["documents", "status", "--api", region.api("eu-client")])
    assert "at eu/eu" in capsys.readouterr().out


def test_listing_and_watching_cover_all_partitions(region):
    documents, names = region.client("eu-client").documents, [f"user-{number}/save" for number in range(130)]
    for name in names:
        documents.document("saves", name).update(Update().set("name", name))
    assert sorted(snapshot.id for snapshot in documents.scan("saves")) == sorted(names)
    watch = documents.watch("saves")
    last = [next(watch) for _ in names][-1]
    with ThreadPoolExecutor(1) as pool:
        for name in names[:4]:
            waiting = pool.submit(next, region.client("eu-2").documents.watch("saves", after=last.cursor))
            documents.document("saves", name).delete()
            last = waiting.result()
            assert (last.id, last.value) == (name, None)


def test_session_token_stays_short(region):
    writer, reader = region.client("eu").documents, region.client("eu-client").documents
    for number in range(60):
        writer.document("notes", str(number)).update(Update().set("n", number))
        assert reader.document("notes", str(number)).get().value == {"n": number}
        assert writer.session.count(",") <= 1 and reader.session.count(",") < VERSION_ENTRIES_MAX


def test_long_conversation_is_trimmed_and_read_in_part(region):
    client = region.client("eu-client")
    document = client.documents.document("personas", "mira/conversations/inn")
    update = Update()
    for number in range(999):
        update.append("messages", {"id": str(number), "author": "ann", "content": "old", "reply_to": None, "time": 0}, id=str(number))
    document.update(update)
    persona = client.persona("mira")
    for number in range(10):
        persona.add_message("inn", "mira", "new", id=f"r{number}", reply_to=str(500 + number))
    assert [message.id for message in persona.history("inn", 11)] == ["998", *(f"r{number}" for number in range(10))]
    assert [message.id for message in persona.history("inn", 2, before="500")] == ["498", "499"]
    watch = persona.watch("inn", limit=1)
    assert [message.id for message in next(watch).messages] == ["r9"]
    persona.edit_message("inn", "300", content="edited")
    assert [message.content for message in next(watch).messages] == ["edited"]
    assert [(one.id, one.message_count) for one in client.conversations("mira")] == [("inn", 1000)]
    messages = document.get().value["messages"]
    assert (len(messages), messages[0]["id"]) == (1000, "9")


def test_queries_and_memories_work_through_a_client(region):
    client = region.client("eu-client")
    for number in range(40):
        client.documents.document("ranks", f"player-{number}").put({"score": number * 7 % 40})
    found = client.documents.query("ranks", {"score": {"lt": 30}}, descending=True, limit=12)
    assert [snapshot.value["score"] for snapshot in found] == list(range(29, 17, -1))
    persona = client.persona("sage")
    for number in range(12):
        persona.remember("fact", id=str(number), importance=number / 12, embedding=[1, number], user="ann")
    assert [memory.id for memory in persona.recall(20, user="ann")] == [str(number) for number in range(11, 1, -1)]
    assert [memory.id for memory in persona.recall(2, embedding=[1, 0], user="ann")] == ["2", "3"]


def test_conditional_purchase_succeeds_once_across_agents(region):
    wallets = [region.client(name).documents.document("wallets", "ann") for name in NAMES * 2]
    wallets[0].update(Update().increment("gold", 10))
    etag = wallets[0].get().etag

    def buy(wallet):
        with suppress(CompareFailed):
            return wallet.update(Update().increment("gold", -7), if_match=etag)

    with ThreadPoolExecutor(6) as pool:
        assert sum(map(bool, pool.map(buy, wallets))) == 1
    assert wallets[1].get().value == {"gold": 3}


def test_values_larger_than_a_record_are_forwarded(region):
    document = region.client("eu-client").documents.document("large", "one")
    for field in range(12):
        document.update(Update().set(str(field), "x" * 900_000))
    assert sum(map(len, document.get().value.values())) == 12 * 900_000


def test_export_and_erasure_cover_all_partitions(region):
    documents = region.client("eu-client").documents
    for number in range(40):
        documents.document("scenes", str(number)).update(Update().append("chat", "zoe-secret"), subject="zoe")
    assert [document["id"] for document in documents.export("zoe").documents] == sorted(map(str, range(40)))
    assert documents.erase("zoe", wait_s=30).complete
    assert list(documents.scan("scenes")) == []


def test_idle_watches_cost_the_owners_nothing_even_in_a_handover(region):
    client, documents, users = region.agents["eu-client"], region.client("eu").documents, 400

    def reads():
        return client.metric("pilotfish_api_requests_total", operation="GET /v1/documents/{name}")

    def deliver(live, some):
        for user in some:
            documents.document("inboxes", f"user-{user}/mail").put({"n": 1})
        responses = sorted(live.receive()[:2] for _ in some)
        assert responses == [(user, 200) for user in some]

    with LiveClient(region.api("eu-client")) as live:
        for user in range(users):
            live.send(user, f"documents/inboxes?prefix=user-{user}/")
        deliver(live, range(300, users))
        before = reads()
        assert region.agents["eu-2"].stop() == 0
        deliver(live, range(20))
        region.start("eu-2")
        deliver(live, range(20, 40))
        region.wait_connected()
        deliver(live, range(40, 60))
        assert before >= users and reads() - before <= 60


def test_room_and_presence_span_agents_and_a_restart(region):
    with region.client("eu-client").rooms.join("inn") as near, region.client("eu").rooms.join("inn") as far:
        near.append_text("story", "Once")
        near.set_presence({"name": "ann"})
        wait_until(lambda: far.text("story") == "Once" and {"name": "ann"} in far.presence().values(), "the edit and presence")
        tills = region.client("eu-client").documents
        with ThreadPoolExecutor(1) as pool:
            stopping, writes = pool.submit(region.agents["eu-2"].stop), 0
            while not stopping.done() or writes < 32:
                tills.document("restart", str(writes % 32)).update(Update().increment("n"))
                writes += 1
        assert stopping.result() == 0 and sum(snapshot.value["n"] for snapshot in tills.scan("restart")) == writes
        far.append_text("story", " upon")
        wait_until(lambda: near.text("story") == "Once upon", "the edit after the restart")


@pytest.mark.slow
def test_client_follows_its_only_owner_to_a_new_address(tmp_path):
    """A recreated pod keeps its name and volume, but not its IP."""
    with DocumentRegions(tmp_path, "eu-client", "eu") as region:
        document = region.client("eu-client").documents.document("players", "ann")
        document.put({"gold": 3})
        region.agents["eu"].stop()
        region.links.pop("eu").refuse()
        region.add("eu")
        region.start("eu")
        assert document.get().value == {"gold": 3}
