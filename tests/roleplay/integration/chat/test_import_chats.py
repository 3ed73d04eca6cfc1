"""`pilotfish documents import-chats`, with SillyTavern chats and ChatGPT exports."""

import io
import json
import time
import zipfile
from datetime import timedelta, timezone
from random import Random

import httpx
import pytest

from agent.cli.chat_files.chat import Target, parse_time
from agent.cli.chat_files.files import Problem, read_chats
from agent.cli.main import main
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess

JUNE_19 = 1687184400
TAVERN = [
    {"user_name": "Zoë", "character_name": "Mira", "create_date": "2023-6-19 @14h 19m 00s 000ms", "chat_metadata": {}},
    {"name": "Zoë", "is_user": True, "send_date": "June 19, 2023 2:20pm", "mes": "Hi\u2028there \ud83d"},
    {"name": "Mira", "is_user": False, "send_date": "June 19, 2023 2:21pm", "mes": "B, edited", "swipe_id": 1, "swipes": ["A", "B", "C"]},
    {"name": "Zoë", "is_user": True, "is_system": True, "mes": "Bye", "extra": {"image": "cat.png"}},
]


def node(name, parent, role, *parts, **fields):
    message = {"id": name, "author": {"role": role}, "create_time": JUNE_19 + len(name), "content": {"parts": list(parts)}, **fields}
    return name, {"id": name, "parent": parent, "message": message}


CHATGPT = {
    "title": "Pets",
    "conversation_id": "c1",
    "current_node": "meow",
    "mapping": dict(
        [
            ("root", {"message": None, "parent": None}),
            node("system", "root", "system", "", create_time=None),
            node("cats", "system", "user", {"content_type": "image_asset_pointer"}, "Cats?"),
            node("call", "cats", "assistant", "search(cats)", recipient="web", metadata={"results": "x" * 20_000}),
            node("meow", "call", "assistant", "Meow"),
            node("purring", "call", "assistant", "Purr"),
            node("or-dogs", "system", "user", "Dogs?"),
            node("barking", "or-dogs", "assistant", "Woof"),
        ]
    ),
}


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    config = {
        "api": {"listen": "127.0.0.1:0"},
        "documents": {"data": str(tmp_path_factory.mktemp("imports"))},
        "services": {"llm": {"hosts": ["llm"], "endpoints": ["127.0.0.1:1"]}},
        "completions": {"upstream": "http://llm/v1", "personas": {"mira": {"prompt": "Mira"}}},  # for the memory page's routes
    }
    with AgentProcess(config) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture
def mira(api):
    with Sidecar(api, timeout_s=30) as sidecar:
        yield sidecar.persona("mira")


def run(api, user, *paths):
    return main(["documents", "import-chats", "--api", api, "--persona", "mira", "--user", user, "--timezone", "UTC", *map(str, paths)])


def lines(records, newline="\n"):
    return newline.join(map(json.dumps, records))


def test_a_sillytavern_chat_keeps_swipes_names_and_times(api, mira, tmp_path, capsys):
    (tmp_path / "Mira.jsonl").write_text(lines(TAVERN))
    assert run(api, "ann", tmp_path) == run(api, "ann", tmp_path / "Mira.jsonl") == 0
    assert "5 of 5" in (output := capsys.readouterr().out) and "0 of 5" in output
    (chat,) = mira.conversations(user="ann")
    question, reply, hidden = mira.history(chat.id)
    assert (question.author, question.author_name, question.time, question.content) == ("ann", "Zoë", JUNE_19, "Hi\u2028there \ufffd")
    assert (reply.author, reply.content, [one.content for one in reply.alternatives]) == ("mira", "B, edited", ["A", "B, edited", "C"])
    assert (hidden.time, hidden.metadata, hidden.payload["extra"]) == (JUNE_19 + 60, {"hidden": True}, {"image": "cat.png"})


def test_a_chatgpt_archive_keeps_its_branches(api, mira, tmp_path, capsys):
    with zipfile.ZipFile(tmp_path / "export.zip", "w") as archive:
        archive.writestr("export/conversations-000.json", json.dumps([{"mapping": 7}, CHATGPT]))
        archive.writestr("export/user.json", "{}")
    assert run(api, "bob", tmp_path / "export.zip") == run(api, "bob", tmp_path / "export.zip") == 1
    assert "conversation 1: expected an object of nodes" in capsys.readouterr().err
    question, call, answer = mira.history("bob/chatgpt-c1")
    assert [one.content for one in (question, call, *answer.alternatives, answer)] == ["Cats?", "", "Meow", "Purr", "Meow"]
    assert call.payload == CHATGPT["mapping"]["call"]["message"]
    mira.edit_message("bob/chatgpt-c1", question.id, selected="or-dogs")
    assert [one.content for one in mira.history("bob/chatgpt-c1")] == ["Dogs?", "Woof"]


def tavern_chat(*texts):
    """A list stands for swipes, of which the last is selected."""
    records = []
    for number, text in enumerate(texts):
        swipes = {"mes": text[-1], "swipes": text, "swipe_id": len(text) - 1} if isinstance(text, list) else {"mes": text}
        records.append({"is_user": number % 2 == 1, "send_date": JUNE_19 + number, **swipes})
    return records


@pytest.mark.parametrize(
    ("newer", "stored"),
    [
        (["Hail", "Ale", ["No", "Yes"], "Thanks"], 4),
        (["Hail", "Ale", ["No", "Yes", "Maybe"], "Well?"], 4),
        (["Hail", "Ale", ["Yes", "No"], "Pity"], 4),
        (["Hail", "Tea", "Hot?", "Please"], 5),
        (["Halt", "Ale", ["No", "Yes"]], 5),
    ],
    ids=["longer", "swiped", "reselected", "reworded", "edited"],
)
def test_a_newer_sillytavern_export_is_merged(api, mira, tmp_path, newer, stored):
    for texts in (["Hail", "Ale", ["No", "Yes"]], newer, newer):
        (tmp_path / "Mira.jsonl").write_text(lines(records := tavern_chat(*texts)))
        assert run(api, tmp_path.name, tmp_path) == 0
        (chat,) = mira.conversations(user=tmp_path.name)
        assert [one.content for one in mira.history(chat.id)] == [record["mes"] for record in records]
    assert chat.message_count == stored


@pytest.mark.parametrize(("deleted", "detail"), [(1, "another author's message"), (2, "this export lacks")])
def test_an_export_that_cannot_be_merged_is_reported(api, mira, tmp_path, capsys, deleted, detail):
    records = tavern_chat("Hail", "Ale", "Yes")
    for exported, code in ((records, 0), (records[:deleted] + records[deleted + 1 :], 1)):
        (tmp_path / "Mira.jsonl").write_text(lines(exported))
        assert run(api, tmp_path.name, tmp_path) == code
    (chat,) = mira.conversations(user=tmp_path.name)
    assert detail in capsys.readouterr().err
    assert [one.content for one in mira.history(chat.id)] == ["Hail", "Ale", "Yes"]


def export_chat(folder, product, texts):
    if product == "sillytavern":
        (folder / "Mira.jsonl").write_text(lines(tavern_chat(*texts)))
        return
    nodes = [node(f"n{index}", f"n{index - 1}", "user" if index % 2 else "assistant", text) for index, text in enumerate(texts)]
    (folder / "conversations.json").write_text(json.dumps([{"id": "c", "mapping": dict(nodes)}]))


def forget(api, user, conversation, message):
    body = {"conversation": conversation, "message": message}
    httpx.post(f"http://{api}/v1/memory/mira/forget", params={"user": user}, json=body, trust_env=False, timeout=60).raise_for_status()


def stored_texts(mira, conversation):
    return [one.content for message in mira.history(conversation, all_branches=True) for one in message.alternatives or [message]]


@pytest.mark.parametrize("product", ["sillytavern", "chatgpt"])
@pytest.mark.parametrize("later", [[], ["Sorry"]], ids=["last", "earlier"])
@pytest.mark.parametrize(("removal", "remains"), [("forget", [""]), ("edit", ["Redacted"]), ("delete", [])])
def test_a_newer_export_does_not_restore_removed_text(api, mira, tmp_path, product, later, removal, remains):
    user = f"{product}-{removal}-{len(later)}"
    export_chat(tmp_path, product, ["Hail", "I am ill", *later])
    assert run(api, user, tmp_path) == 0
    (chat,) = mira.conversations(user=user)
    secret = mira.history(chat.id)[1].id
    if removal == "forget":
        forget(api, user, chat.id, secret)
    elif removal == "edit":
        mira.edit_message(chat.id, secret, content="Redacted")
    else:
        mira.delete_message(chat.id, secret)
    export_chat(tmp_path, product, ["Hail", "I am ill", "Sorry", "Ale", "Why?", "I am ill"])
    for _ in range(2):
        assert run(api, user, tmp_path) == 0
        assert stored_texts(mira, chat.id) == ["Hail", *remains, "Sorry", "Ale", "Why?", "I am ill"]


def test_a_new_branch_of_an_export_leaves_out_forgotten_text(api, mira, tmp_path):
    export_chat(tmp_path, "sillytavern", ["Hail", "I am ill", "Sorry"])
    assert run(api, "hal", tmp_path) == 0
    (chat,) = mira.conversations(user="hal")
    forget(api, "hal", chat.id, "m2")
    export_chat(tmp_path, "sillytavern", ["Halt", "I am ill", "Sorry"])
    assert run(api, "hal", tmp_path) == run(api, "hal", tmp_path) == 0
    assert stored_texts(mira, chat.id) == ["Hail", "Halt", "", "Sorry", "Sorry"]


@pytest.mark.parametrize(("deleted", "code"), [("No", 0), ("Yes", 1)])
def test_an_export_does_not_restore_a_deleted_swipe(api, mira, tmp_path, deleted, code):
    export_chat(tmp_path, "sillytavern", ["Hail", "Ale", ["No", "Yes"]])
    assert run(api, tmp_path.name, tmp_path) == 0
    (chat,) = mira.conversations(user=tmp_path.name)
    (swipe,) = (one for one in chat.last_message.alternatives if one.content == deleted)
    mira.delete_alternative(chat.id, "m3", swipe.id)
    assert run(api, tmp_path.name, tmp_path) == code
    assert deleted not in stored_texts(mira, chat.id)


@pytest.mark.parametrize(("deleted", "texts"), [("or-dogs", {"Dogs?", "Woof"}), ("cats", {"Cats?", "Meow", "Purr"})])
def test_an_export_does_not_restore_a_deleted_branch(api, mira, tmp_path, capsys, deleted, texts):
    (tmp_path / "conversations.json").write_text(json.dumps([CHATGPT]))
    assert run(api, deleted, tmp_path) == 0
    conversation = f"{deleted}/chatgpt-c1"
    mira.delete_alternative(conversation, "or-dogs", deleted)
    assert run(api, deleted, tmp_path) == 1
    assert "was deleted here" in capsys.readouterr().err
    assert texts.isdisjoint(stored_texts(mira, conversation))


@pytest.mark.parametrize("product", ["sillytavern", "chatgpt"])
@pytest.mark.parametrize("removal", ["deleted", "emptied", "erased"])
def test_a_deleted_chat_returns_only_on_request(api, mira, tmp_path, capsys, product, removal):
    user = f"{product}-{removal}"
    export_chat(tmp_path, product, ["Hail", "I am ill"])
    assert run(api, user, tmp_path) == 0
    (chat,) = mira.conversations(user=user)
    if removal == "deleted":
        mira.delete_conversation(chat.id)
    elif removal == "erased":
        assert main(["documents", "erase", "--api", api, user]) == 0
    for message in mira.history(chat.id):
        mira.delete_message(chat.id, message.id)
    export_chat(tmp_path, product, ["Hail", "I am ill", "Sorry"])
    assert run(api, user, tmp_path) == 0
    assert f"{chat.id} ({chat.metadata['title']}): skipped" in capsys.readouterr().out
    assert stored_texts(mira, chat.id) == []
    assert run(api, user, tmp_path, "--restore") == 0
    export_chat(tmp_path, product, ["Hail", "I am ill", "Sorry", "Ale"])
    assert run(api, user, tmp_path) == 0
    assert stored_texts(mira, chat.id) == ["Hail", "I am ill", "Sorry", "Ale"]


def records(count, **fields):
    return [{"id": str(n), "author": "mira", "time": JUNE_19 + n, "content": f"Line {n}", **fields} for n in range(count)]


def test_a_repeated_import_leaves_out_deleted_messages_versions_and_branches(mira):
    chat = "ida/repeated"
    old = records(40)
    swipe = {"id": "b", "author": "mira", "time": JUNE_19 + 40, "content": "Swipe", "alternative_to": "38", "branch": True}
    mira.import_messages(chat, [*old, swipe])
    for message in old[:20]:
        mira.delete_message(chat, message["id"])
    mira.delete_alternative(chat, "38", "38")
    newer = {"id": "new", "author": "ida", "time": JUNE_19 + 41, "content": "New", "reply_to": "0"}
    assert mira.import_messages(chat, [*old, swipe, newer]) == 1
    assert stored_texts(mira, chat) == [*(one["content"] for one in old[20:38]), "Swipe", "New"]
    assert mira.import_messages(chat, [old[0] | {"time": time.time()}]) == 1
    assert mira.import_messages(chat, old[1:2], restore=True) == 1


@pytest.mark.parametrize("chat", ["jo/1", "tavern"])
def test_a_repeated_import_leaves_a_restarted_chat_alone(mira, chat):
    assert mira.import_messages(chat, records(201), user="jo", metadata={"title": "Line 0"}) == 201
    mira.delete_conversation(chat)
    assert mira.import_messages(chat, records(1, time=int(time.time()), content="Welcome"), user="jo") == 1
    assert mira.import_messages(chat, records(201), user="jo", metadata={"title": "Line 0"}) == 0
    (listed,) = mira.conversations(user="jo", prefix=chat)
    assert (stored_texts(mira, chat), listed.metadata) == (["Welcome"], {})


def test_a_repeated_import_of_a_group_chat_leaves_out_only_the_erased_user(api, mira):
    old = [record | {"author": author} for record, author in zip(records(3), ["kai", "lea", "kai"], strict=True)]
    mira.import_messages("guild", old[:2])
    assert main(["documents", "erase", "--api", api, "lea"]) == 0
    assert mira.import_messages("guild", old) == 1
    assert stored_texts(mira, "guild") == ["Line 0", "Line 2"]


def test_a_growing_chatgpt_tree_is_merged(api, mira, tmp_path):
    random = Random(5)
    paths = {None: []}
    nodes = []
    for number in range(24):
        parent = random.choice(list(paths)[-5:])
        name = f"n{number}"
        paths[name] = [*paths[parent], name]
        nodes.append(node(name, parent, "user" if len(paths[name]) % 2 else "assistant", name))
        if number % 4 == 3:
            (tmp_path / "conversations.json").write_text(json.dumps([{"id": "c", "current_node": name, "mapping": dict(nodes)}]))
            assert run(api, "gus", tmp_path) == 0
            assert [one.content for one in mira.history("gus/chatgpt-c")] == paths[name]
            assert sum(len(one.alternatives) or 1 for one in mira.history("gus/chatgpt-c", all_branches=True)) == len(nodes)


@pytest.mark.parametrize("selected", range(3))
def test_each_swipe_keeps_its_time(api, mira, tmp_path, selected):
    times = [JUNE_19, JUNE_19 + 60, JUNE_19 + 3600]
    swipes = {"swipes": list("ABC"), "swipe_id": selected, "swipe_info": [{"send_date": time} for time in times]}
    (tmp_path / "Mira.jsonl").write_text(lines([{"mes": "ABC"[selected], "send_date": times[selected], **swipes}]))
    assert run(api, tmp_path.name, tmp_path) == 0
    message = next(mira.conversations(user=tmp_path.name)).last_message
    assert (message.content, message.time) == ("ABC"[selected], times[selected])
    assert [(one.content, one.time) for one in message.alternatives] == list(zip("ABC", times, strict=True))


def test_inner_archives_are_read_and_backups_are_not(tmp_path):
    def titles(path):
        return [chat.metadata["title"] for chat in read_chats(path, Target("mira", "ann"))]

    inner = io.BytesIO()
    with zipfile.ZipFile(inner, "w") as archive:
        archive.writestr("conversations-000.json", json.dumps([CHATGPT]))
    with zipfile.ZipFile(tmp_path / "all.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("User Online Activity/Conversations__f00-chatgpt-0001.zip", inner.getvalue())
        archive.writestr("chats/Mira/Inn.jsonl", lines(TAVERN))
        archive.writestr("backups/chat_mira_20230619-142000.jsonl", lines(TAVERN))
        archive.extractall(tmp_path / "all")
    assert titles(tmp_path / "all.zip") == titles(tmp_path / "all") == ["Pets", "Inn"]
    assert titles(tmp_path / "all/backups") == ["chat_mira_20230619-142000"]


def test_an_empty_conversation_does_not_spoil_an_export_and_markup_is_not_text(api, mira, tmp_path):
    text = 'See \ue200entity\ue202["city","Paris",0]\ue201.\ue200cite\ue202turn0search1\ue201\ue200entity\ue202[\ue201'
    cited = {"id": "cited", "mapping": dict([node("a", None, "assistant", text)])}
    (tmp_path / "conversations.json").write_text(json.dumps([{"id": "a", "title": "Empty"}, {"id": "b", "mapping": None}, cited]))
    assert run(api, "cy", tmp_path) == 0
    (message,) = mira.history("cy/chatgpt-cited")
    assert (message.content, message.payload["content"]["parts"]) == ("See Paris.", [text])


def test_an_oversized_payload_does_not_end_an_import(api, mira, tmp_path, capsys):
    (tmp_path / "Mira.jsonl").write_text(lines([{"mes": "Look", "extra": {"image": "A" * 2**20}}, {"mes": "Bye"}]))
    assert run(api, "eve", tmp_path) == 1
    assert "kept only the text of m1" in capsys.readouterr().err
    (chat,) = mira.conversations(user="eve")
    assert [(one.content, one.payload) for one in mira.history(chat.id)] == [("Look", None), ("Bye", None)]


def test_too_many_alternatives_do_not_end_an_import(api, mira, tmp_path, capsys):
    texts = [str(number) for number in range(103)]
    (tmp_path / "Mira.jsonl").write_text(lines([{"mes": "0", "swipes": texts, "swipe_id": 0}, {"mes": "Bye"}]))
    nodes = [*(node(text, None, "assistant", text) for text in texts), node("bye", "0", "user", "Bye")]
    (tmp_path / "conversations.json").write_text(json.dumps([{"id": "c", "current_node": "bye", "mapping": dict(nodes)}]))
    assert run(api, "dee", tmp_path) == 1
    assert capsys.readouterr().err.count("left out 3 more") == 2
    histories = [[(one.content, len(one.alternatives)) for one in mira.history(chat.id)] for chat in mira.conversations(user="dee")]
    assert histories == [[("0", 100), ("Bye", 0)]] * 2


@pytest.mark.parametrize(
    "data",
    [
        (lines(TAVERN, "\r\n\r\n") + "\r\n").encode("utf-8-sig"),
        lines(TAVERN).encode("utf-16"),
        json.dumps(TAVERN, indent=2).encode(),
        lines(TAVERN[1:]).encode(),
        lines(TAVERN).replace('"swipe_id": 1', '"swipe_id": 1.0').encode(),
        lines(TAVERN).replace('"A"', '{"message": "A"}').replace('"B, edited"', '{"message": "B, edited"}').encode(),
    ],
)
def test_a_file_reads_the_same_however_it_was_saved(tmp_path, data):
    (tmp_path / "plain.jsonl").write_text(lines(TAVERN))
    (tmp_path / "saved.txt").write_bytes(data)
    (plain,), (saved,) = (read_chats(tmp_path / name, Target("mira", "ann")) for name in ("plain.jsonl", "saved.txt"))
    assert saved.messages == plain.messages


@pytest.mark.parametrize(
    ("data", "detail"),
    [
        (b"", "empty"),
        (b"<html>", "line 1, column 1"),
        (lines(TAVERN).encode()[:-9], "line 4"),
        (b'{"mes": "Zo\xeb"}', "UTF-8"),
        (b'{"mes": "", "send_date": "01/02/2024"}', "message 1: found the time '01/02/2024'"),
        (b'{"spec": "chara_card_v2"}', "expected a SillyTavern chat"),
        (b"PK\x03\x04cut", "incomplete"),
    ],
)
def test_a_bad_file_is_explained(tmp_path, data, detail):
    (tmp_path / "chat").write_bytes(data)
    (problem,) = read_chats(tmp_path / "chat", Target("mira", "ann"))
    assert isinstance(problem, Problem) and detail in problem.detail


@pytest.mark.parametrize(
    "value", [JUNE_19, JUNE_19 * 1000, f"{JUNE_19}000", "2023-06-19T14:20:00.000Z", "2023-6-19@16h20m00s", "June 19, 2023 4:20pm"]
)
def test_times_in_every_form(value):
    assert parse_time(value, timezone(timedelta(hours=2))) == JUNE_19
