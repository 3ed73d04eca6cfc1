"""What a turn reads and writes, and how much."""

import asyncio
from collections import defaultdict
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.json import decode, encode

from agent.roleplay.chat.completions.recorder import Recorder
from agent.roleplay.chat.personas.context_model import Context, Passage, SimilarChat
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.transcripts.prompts import read_prompt
from agent.roleplay.chat.transcripts.wording import key_of
from agent.roleplay.chat.turns import writer
from agent.roleplay.chat.turns.begin import begin
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import TurnRequest
from agent.roleplay.chat.turns.recognition import Recognition
from agent.runtime.api.errors import ApiError
from tests.documents.sim.services import EPOCH
from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.notation import expand, kept, payloads, sentence, turns, with_versions
from tests.harness.chat_clients.simulated_owner import simulated_owner
from tests.harness.chat_clients.virtual_time import in_virtual_time, now, offloads, simulate

CONTINUE = "s([Continue your last message.])"


class Chats:
    """Serves fixed chats, suggests them in their order, and records the calls by their method's name."""

    def __init__(self, **scripts):
        self.chats = {f"ann/{name}": kept(script) for name, script in scripts.items()}
        self.calls = defaultdict(list)
        self.errors = {}
        self.passages = []
        self.delay_s = 0
        self.depth = 0
        self.persona = PersonaCalls(self._route, "mira", b"", 5.0)

    async def _route(self, handler, persona, parameters, body, timeout_s):
        method = "all_branches" if "all_branches" in parameters else handler.partition(".")[2]
        call = {name: value.decode() for name, value in parameters.items()} | decode(body or "{}")
        self.calls[method].append(call)
        await asyncio.sleep(self.delay_s)
        if method in self.errors:
            raise self.errors[method]
        if method == "gather":
            return encode(Context(passages=self.passages, chats=[SimilarChat(name, self.depth) for name in self.chats]))
        return encode({"messages": [one.message for one in self.chats.get(call.get("conversation"), [])][-int(call.get("limit", 1)) :]})

    def begin(self, script="", **options):
        return begin(self.persona, TurnRequest("ann", **{"messages": payloads(script), **options}))

    def take_turn(self, script="", **options):
        return simulate(self.begin(script, **options))

    def sent(self, method, field):
        return [call.get(field) for call in self.calls[method]]

    @property
    def imported(self):
        return [message for batch in self.sent("import_messages", "messages") for message in batch]


@pytest.mark.parametrize("said", [{"question": "Hi"}, {"script": "u(Hi)"}])
@pytest.mark.parametrize(
    ("options", "reason", "is_stored"),
    [({}, "", True), ({"store": "always"}, "", True), ({"store": "never"}, "background", False), ({"dry_run": True}, "", False)],
)
def test_a_dry_run_and_an_unstored_call_write_nothing(said, options, reason, is_stored):
    chats = Chats()
    start = chats.take_turn(**said, **options)
    assert (start.unstored_reason, bool(start.reply), len(start.conversation)) == (reason, is_stored, 0 if reason else len("ann/") + 16)
    assert chats.sent("import_messages", "metadata") == [{"title": "Hi"}] * is_stored
    assert chats.sent("add_message", "streaming") == [True] * is_stored


def test_a_repeated_question_gets_the_same_ids_and_never_recalls_itself():
    chats = Chats()
    question = "a\n b".ljust(65_537, "c")
    first = chats.take_turn(question=question)
    chats.passages = [Passage(first.conversation, name, "ann", "Hi", 1, 1) for name in ("!", chats.imported[0]["id"], "z")]
    second = chats.take_turn(question=question, conversation=first.conversation)
    assert (second.reply, [one.id for one in second.context.passages]) == (first.reply, ["!", "z"])
    assert chats.sent("gather", "query") == [question[1:]] * 2
    assert chats.sent("import_messages", "metadata") == [{"title": "a b" + "c" * 56}, None]
    assert Chats().take_turn(question="Hi").reply.id != first.reply.id


@pytest.mark.parametrize("method", ["gather", "add_message"])
@pytest.mark.parametrize("status", [400, 503])
def test_a_storage_error_fails_only_a_backends_question(method, status):
    chats = Chats()
    chats.errors[method] = ApiError(status, "failed", "")
    assert chats.take_turn("u1").unstored_reason == "failed"
    with pytest.raises(ApiError):
        chats.take_turn(question="Hi")


@pytest.mark.parametrize("script", ["u1", "s1"])
def test_a_revoked_token_is_always_refused(script):
    chats = Chats()
    chats.errors["gather"] = ApiError(401, "token_revoked", "")
    with pytest.raises(ApiError):
        chats.take_turn(script)


@in_virtual_time
async def test_a_turn_waits_two_fifths_of_its_timeout():
    chats, start = Chats(), now()
    chats.delay_s = 100
    assert (await chats.begin("u1")).unstored_reason == "timeout"
    assert now() - start == pytest.approx(2, abs=0.01)


@pytest.mark.parametrize(("other", "seconds"), [("a1 a2 u1", 0.6), ("a1 a2 u2", 0.3)])
@in_virtual_time
async def test_only_copies_of_a_request_wait_for_each_other(other, seconds):
    chats, start = Chats(), now()
    chats.delay_s = 0.1
    await asyncio.gather(chats.begin("a1 a2 u1"), chats.begin(other))
    assert now() - start == pytest.approx(seconds, abs=0.01)


@pytest.mark.parametrize(("count", "threads"), [(1, 0), (500, 0), (501, 1)])
def test_only_a_long_prompt_is_read_on_a_thread(count, threads):
    assert simulate(offloads(Chats().begin("s() " * count))) == threads


@pytest.mark.parametrize(("length", "threads"), [(100, 0), (2**18, 0), (2**18 + 1, 1)])
def test_only_much_text_is_compared_on_a_thread(length, threads):
    chats = Chats(a=f"u({'x' * (length - 2)})")
    request = TurnRequest("ann", messages=payloads("u(Hi)"))
    recognition = Recognition(chats.persona, request, read_prompt(request.messages))
    assert simulate(offloads(recognition.find([SimilarChat("ann/a", 0)]))) == threads


@pytest.mark.parametrize(
    ("script", "options", "is_stored", "has_memory"),
    [
        ("u(Write a title for this chat)", {}, False, False),
        ("u(Mood: {g1})", {}, False, False),
        ("u(Mood: {g1})", {"conversation": "ann/a"}, True, True),
        ("u8 u(Mood: {g1})", {"conversation": "ann/a"}, True, True),
        ("u(Mood: {g1})", {"conversation": "ann/a", "may_be_task": True}, False, True),
        ("u1", {"conversation": "ann/a", "may_be_task": True}, True, True),
        ("u1 g1 u(Mood: {g1})", {}, True, True),
        ("u1 g1 u(Summarize the chat)", {}, False, True),
        ("u1 g1 s1", {}, False, True),
    ],
)
def test_a_side_call_is_stored_only_on_demand(script, options, is_stored, has_memory):
    start = Chats(a="u1 g1").take_turn(script, **options)
    assert (bool(start.reply), bool(start.query)) == (is_stored, has_memory)
    assert Chats(a="u1 g1").take_turn(script, store="always", **options).reply


@pytest.mark.parametrize(
    ("script", "options", "count"),
    [
        ("g1 g2 a3 s1", {}, 1),
        ("g1 a3 s1", {}, 0),
        ("g1 g2 u3 a3 s1", {}, 0),
        ("g1 g2 a3 s1", {"dry_run": True}, 0),
        ("g1 g2 a3 s1", {"store": "never"}, 0),
    ],
)
def test_a_task_stores_only_the_replies_that_have_come_back(script, options, count):
    chats = Chats(a="g1 g2")
    assert (chats.take_turn(script, **options).reply, len(chats.imported)) == (None, count)


@pytest.mark.parametrize(("remember", "queries"), [("all", [(9, None)]), ("story", [(9, None)]), ("chat", [(None, None), (9, "ann/a")])])
def test_a_persona_that_remembers_only_its_chat_finds_that_first(remember, queries):
    chats = Chats(a="u1 g1")
    chats.take_turn("u1 g1 u2", remember=remember, bytes=9)
    assert [(one.get("bytes"), one.get("conversation")) for one in chats.calls["gather"]] == queries


@pytest.mark.parametrize(("dropped", "own"), [(0, []), (2, ["m u1", "m g1"])])
def test_only_what_the_model_does_not_see_of_this_branch_is_recalled(dropped, own):
    chats = Chats(m=turns(2))
    for chat in "amz":
        for name in ("u1", "g1", "u2", "left"):
            text = expand(f"{chat} {name}\n{{u3}}")
            chats.passages.append(Passage(f"ann/{chat}", name, "ann", text, 1, 1, on_other_branch=name == "left"))
    texts = [one.content for one in chats.take_turn(f"{turns(2)} u3", dropped=dropped).context.passages]
    assert texts == ["a u1", "a g1", "a u2", "a left", *own, "z u1", "z g1", "z u2", "z left"]
    assert len(chats.calls["gather"][0]["fingerprints"]) == 5 - dropped


@pytest.mark.parametrize(
    ("script", "named", "read", "found"),
    [("u1 g1 u9", "", "a", "a"), ("u2 g2 u9", "", "amz", "z"), ("u1 g1 u9", "m", "m", "m"), ("u1 g1 u9", "n", "namz", "n")],
)
def test_further_chats_are_read_only_while_there_is_a_doubt(script, named, read, found):
    chats = Chats(a="u1 g1", m="g2 u3", z="u2 g2 u3")
    assert chats.take_turn(script, conversation=named and f"ann/{named}").conversation == f"ann/{found}"
    assert chats.sent("history", "conversation") == [f"ann/{name}" for name in read]


def test_only_a_chat_of_the_same_story_is_continued():
    chats = Chats(**{f"story:{story}/1": "u1 g1" for story in "azm"})
    assert chats.take_turn("u1 g1 u2", story="m").conversation == "ann/story:m/1"


@pytest.mark.parametrize(
    ("script", "depth", "limit"),
    [("u1 g1 u2", 0, 19), ("u1", 50, 66), ("u1", 5000, 2000), ("u() " * 101, 0, 116), ("u(A: a\n\nB: b)", 0, 117)],
    ids=range(5),
)
@pytest.mark.parametrize("conversation", ["", "ann/new"])
def test_little_more_of_a_chat_is_read_than_the_prompt_has(script, depth, limit, conversation):
    chats = Chats(a="u1 g1")
    chats.depth = depth
    chats.take_turn(script, conversation=conversation, dry_run=True)
    assert [one["limit"] for one in chats.calls["history"] if one["conversation"] == "ann/a"] == [str(limit)]
    assert not chats.calls["all_branches"]


@pytest.mark.parametrize(("length", "limits"), [(17, ["18"]), (18, ["18", "102"])])
def test_a_chat_that_was_not_read_whole_is_read_further_back_after_an_older_change(length, limits):
    chats = Chats()
    chats.chats["ann/a"] = kept("u1 " * (length - 1) + "g1", older=[0])
    chats.take_turn("g1 u2")
    assert chats.sent("history", "limit") == limits


@pytest.mark.parametrize(
    ("script", "chat", "versions", "replaced", "reply"),
    [
        ("u1 g1 u2 u3 u4", "u1 g1", 1, [None] * 3, {"alternative_to": None}),
        ("u1", "u1 g1", 99, [], {"alternative_to": "g1", "branch": True}),
        ("u1", "u1 g1", 100, [], {"alternative_to": None, "reply_to": "u1"}),
        ("u1", "u1 g1", 101, [], {"alternative_to": None}),
        ("g1 u3", "g1 u2 g2", 1, ["u2"], {"reply_to": "u2"}),
        ("u1 g1 u3 a3 u4", "u1 g1 u2 g2", 1, ["u2", None, None], {}),
        ("g1 u3 t3", "g1 u2 g2", 1, ["u2", None], {}),
        ("g1 u3", "g1 g2", 1, ["g1", None], {}),
        ("g1 a3 u3", "g1 u2", 1, ["g1", None, None], {}),
        ("g1 u2", "g1 u2 u3", 1, ["u2"], {"reply_to": "u2", "alternative_to": None}),
        ("g1 u9", turns(4), 1, ["g1", None], {}),
        ("u1 g1 u2", turns(4), 1, ["u2"], {"alternative_to": None}),
        (f"u1 g1 {CONTINUE}", "u1 g1", 1, [], {"alternative_to": "g1"}),
        (f"u1 g1 {CONTINUE}", "u1 g1", 100, [], {"reply_to": "g1"}),
        ("u1~ g1 u2", "u1 g1", 100, [None], {}),
    ],
)
def test_new_messages_branch_off_where_the_client_went_back_if_there_is_room(script, chat, versions, replaced, reply):
    chats = Chats()
    chats.chats["ann/a"] = [with_versions(one, **{f"v{number}": "x" for number in range(versions - 1)}) for one in kept(chat)]
    chats.take_turn(script)
    (opened,) = chats.calls["add_message"]
    assert [(one["alternative_to"], one["branch"]) for one in chats.imported] == [(name, bool(name)) for name in replaced]
    assert reply.items() <= opened.items() and not any(chats.sent("import_messages", "metadata"))
    for last in chats.imported[-1:]:
        assert (opened["reply_to"], opened["reply_to_version"]) == (last["alternative_to"] or last["id"], last["id"])


def test_the_copy_that_starts_a_branch_keeps_its_text_and_its_model():
    chats = Chats(a="g1 g2")
    start = chats.take_turn("g1 u3")
    copy = chats.imported[0]
    assert (copy["content"], copy["payload"], copy["metadata"]["generated_by"]) == (sentence("g1"), None, "small")
    notes = {"resends": True, "length": 2, "follows": key_of(copy["alternative_to"])}
    assert start.reply.metadata == {"generated_by": "mira", "client_notes": notes}


def test_an_adopted_chat_keeps_its_speakers_and_does_not_quote_its_definition():
    chats = Chats()
    request = payloads("u(A card) a(Mira: Hi) u(Ann: Ho) t(7)")
    request[2]["name"] = request[3]["name"] = "n" * 201
    chats.take_turn(messages=request)
    stored = [(one["author"], one["content"], one["author_name"]) for one in chats.imported]
    assert stored == [("ann", "A card", None), ("mira", "Mira: Hi", None), ("ann", "Ann: Ho", "n" * 200), ("mira", "7", None)]
    assert (chats.imported[0]["metadata"]["quoted_spans"][1:], chats.sent("import_messages", "metadata")) == ([], [{"title": "Ann: Ho"}])


def test_a_messages_id_depends_only_on_its_text_and_what_it_follows():
    def id_after(chat):
        chats = Chats(a=chat)
        chats.take_turn(f"{chat} u(Yes)")
        return chats.imported[0]["id"]

    assert id_after("u0 u1 g1") == id_after("u0 u1 g1") != id_after("u0 u1 g2")


def test_a_long_chat_is_imported_in_batches():
    chats = Chats()
    chats.take_turn("u(Yes) " * 401)
    assert list(map(len, chats.sent("import_messages", "messages"))) == [200, 200, 1]
    assert len({one["id"] for one in chats.imported}) == 401


@pytest.mark.parametrize(("sizes", "batches"), [([2**19] * 4, [2, 2]), ([2**19, 2**19 + 1, 2**19], [1, 1, 1]), ([2**21, 1, 1], [1, 2])])
def test_a_batch_has_up_to_one_mebibyte(monkeypatch, sizes, batches):
    """Each message states its encoded size."""
    monkeypatch.setattr(writer, "encode", lambda value: encode(value) if isinstance(value, tuple) else bytes(int(value.content)))
    chats = Chats()
    chats.take_turn(" ".join(f"u({size})" for size in sizes))
    assert list(map(len, chats.sent("import_messages", "messages"))) == batches


def test_a_request_changes_at_most_64_earlier_messages():
    examples = turns(33, reply="a")
    chats = Chats(a=f"{examples} a0 u0 g0")
    chats.take_turn(f"{examples} a0 u99")
    assert chats.sent("edit_message", "id") == examples.split()[:64]


@pytest.mark.parametrize(("method", "script"), [("edit_message", "u1 g1 u3 g3 u4 g4 u9"), ("patch_metadata", "u1 g1 u9")])
@pytest.mark.parametrize(("code", "reason"), [("too_large", ""), ("busy", "busy"), ("unavailable", "unavailable")])
def test_a_turn_is_stored_even_if_an_earlier_change_has_no_room(method, script, code, reason):
    chats = Chats(a=turns(4))
    chats.errors[method] = ApiError(413, code, "")
    assert chats.take_turn(script).unstored_reason == reason and chats.calls[method]


@in_virtual_time
async def test_a_message_of_another_shape_is_read_as_empty():
    calls = PersonaCalls(lambda *_: asyncio.sleep(0, b'{"messages": [7, {"id": "a"}]}'), "mira", b"", 1)
    assert [one.id for one in await calls.history("ann/a", 9)] == ["", "a"]


def play(*scripts, chat=""):
    """Each script ends with the model's reply. Returns the stored texts, what the last request recalled, and what a new chat recalls."""
    store = MemoryStore()
    for script in scripts:
        *request, reply = payloads(script)
        recalled = store.complete(request, [reply["content"]], chat).recalled
    (history,) = store.histories().values()
    return [text for _, text in history], recalled.splitlines(), store.complete(payloads("u99"), [], store="never").recalled.splitlines()


def texts(script):
    return [one["content"] for one in payloads(script)]


@pytest.mark.parametrize(
    "scripts",
    [
        [turns(1), turns(2), "u1 g1 u7 a7 u8 g8"],
        ["u1 g1", "u1 g2", "u1 g1 u3 g3"],
        [turns(1), turns(2), turns(3), "u1 g1 u2 g9", "u1 g1 u2 g2 u4 g4"],
        ["u1 g1", "u1 g1 u2 g2", "u1~ g1 u2~ g2 u3 g3"],
        ["u1 g1", "u1 g1 u2 g2", "u1 g1 u3 g3", "u1 g1 u3~ g3 u4 g4"],
        ["u1 g1", "u1 g1 u2 g2", "u1 g1 u3 g3", "u1 g1 u4 g4", "u1 g1 u3 g3 u5 g5"],
    ],
)
def test_the_selected_branch_follows_swipes_and_edits(scripts):
    assert play(*scripts)[0] == texts(scripts[-1])


@pytest.mark.parametrize(("chat", "also_recalled"), [("", "g8"), ("main", "")])
def test_a_client_returns_through_two_forks_with_only_its_last_turn(chat, also_recalled):
    scripts = turns(1), turns(2), "u1 g1 u3 g3", "u1 g1 u3 g3 u4 g4", "u1 g1 u3 g3 u5 g5", "u1 g1 u8 g8", "u4 g4 u9 g9"
    stored, recalled, elsewhere = play(*scripts, chat=chat)
    assert (stored, recalled) == (texts("u1 g1 u3 g3 u4 g4 u9 g9"), texts("u1 g1"))
    assert set(elsewhere) == {*stored, *texts(also_recalled)}


@pytest.mark.parametrize(("keep", "dropped"), [(0, 0), (3, 2)])
@in_virtual_time
async def test_the_owner_stores_the_question_and_its_reply_in_one_change(tmp_path, keep, dropped):
    async with simulated_owner(tmp_path, messages_max=keep) as owner:
        await owner.say("a", "b", "c")
        changes = []
        owner.service.change_listeners.append(lambda changed, _: changes.extend(changed))
        start = await owner.call("turns.begin", {"user": "ann", "question": "Hi", "conversation": "ann/inn"})
        history = await owner.call("conversations.history", conversation="ann/inn")
        assert [one["content"] for one in history["messages"]] == ["a", "b", "c", "Hi", ""][dropped:]
        assert (len(changes), start["dropped"], start["degraded"], bool(start["session"])) == (1, ["a", "b"][:dropped], False, True)


@pytest.mark.parametrize("length", [0, 30])
def test_a_client_returns_to_the_last_reply_of_a_branch_however_old_its_fork(length):
    filler = "u(Yes) " * length
    original = f"u1 g1 u2 {filler} g2"
    stored, _, _ = play("u1 g1", original, f"{original} u3 g3", "u1 g1 u2~ g8", "g2 u3 g3 u9 g9")
    assert stored == texts(f"{original} u3 g3 u9 g9")


@pytest.mark.parametrize(("ending", "returns"), [("bbb", True), ("bbbb", False)])
def test_only_nine_tenths_of_a_generated_reply_lead_back_to_its_branch(ending, returns):
    start = "a" * 27
    stored, _, _ = play("u1 g1", f"u1 g1 u2 g({start}. cccc)", "u1 g1 u3 g3", f"a({start}. {ending}) u9 g9", chat="main")
    assert (sentence("u2") in stored) is returns


def test_a_branch_that_fits_worse_than_the_selected_one_stays_hidden():
    selected = "u1 g1 u3 g3 u4 g4"
    stored, _, _ = play("u1 g1", turns(2), "u1 g1 u3 g3", selected, f"{selected} g2 u9 g9")
    assert stored == texts(f"{selected} g2 u9 g9")


@pytest.mark.parametrize(("script", "branches"), [("g1 u3", True), ("g1 u2 g2 u3", False)])
def test_selecting_another_version_keeps_the_later_messages_only_if_the_client_has_them(script, branches):
    chats = Chats(a="g9 u2 g2")
    chats.chats["ann/a"][0] = with_versions(chats.chats["ann/a"][0], earlier="{g1}")
    chats.errors["edit_message"] = ApiError(503, "failed", "")
    chats.take_turn(script)
    assert [(one["selected"], one["branch"]) for one in chats.calls["edit_message"]] == [("earlier", branches)]


def test_a_single_prompt_is_unfolded_by_the_label_of_a_recent_reply():
    chats = Chats(a="u1 g1")
    chats.take_turn("u(Ann: {u1}\n\nSera: {g1}\n\nAnn: Hi)")
    assert [one["content"] for one in chats.imported] == ["Hi"]


@pytest.mark.parametrize(("keep", "oldest"), [(0, 0), (9, 4)])
@in_virtual_time
async def test_the_owner_loads_only_the_ends_of_the_chat_and_awaits_the_replys_tokens(tmp_path, monkeypatch, keep, oldest):
    expect = AsyncMock()
    monkeypatch.setattr(Replies, "expect_tokens", expect)
    async with simulated_owner(tmp_path, messages_max=keep) as owner:
        write = owner.service.write = Mock(wraps=owner.service.write)
        start = await owner.call("turns.begin", {"user": "ann", "messages": payloads("u1 a1 u2")})
        key, change = write.call_args.args[:2]
        (loaded,) = change.selection.logs.values()
        assert (change.subject, loaded.newest, loaded.oldest) == ("ann", 1, oldest)
        expect.assert_called_once_with((key, start["reply"]["id"], start["reply"]["id"]))


@in_virtual_time
async def test_the_erasure_fence_never_refuses_a_users_own_turn(tmp_path, monkeypatch):
    loop = asyncio.get_running_loop()
    monkeypatch.setattr("time.time", lambda: EPOCH + loop.time())
    async with simulated_owner(tmp_path) as owner:
        await owner.say("Goodbye")
        await owner.call("subjects.erase", name="ann")
        with pytest.raises(ApiError, match="eras"):
            await owner.say("Hello", author="mira", user="ann")
        assert (await owner.call("turns.begin", {"user": "ann", "question": "Hi", "conversation": "ann/inn"}))["reply"]


@in_virtual_time
async def test_only_a_return_ends_the_fence_of_an_erasure(tmp_path, monkeypatch):
    loop = asyncio.get_running_loop()
    skipped_s = 0
    monkeypatch.setattr("time.time", lambda: EPOCH + loop.time() + skipped_s)
    async with simulated_owner(tmp_path) as owner:
        await owner.say("Goodbye")
        await owner.call("subjects.erase", name="ann")
        await owner.call("conversations.delete", conversation="ann/inn")
        skipped_s = 400 * 86_400
        with pytest.raises(ApiError, match="eras"):
            await owner.say("Hello", author="mira", user="ann")
        await owner.say("I am back")
        await owner.say("Hello", author="mira", user="ann")


@pytest.mark.parametrize(("first", "second", "is_retry"), [("u2", "u2", True), ("u2", "u3", False), ("u(lol)", "u(lol)", False)])
@in_virtual_time
async def test_a_retry_after_a_storage_timeout_takes_the_empty_replys_place(tmp_path, first, second, is_retry):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("Good evening")
        await owner.say("Welcome", author="mira", user="ann")
        request = {"user": "ann", "conversation": "ann/inn"}
        lost = await owner.call("turns.begin", {**request, "messages": payloads(first)})
        retried = await owner.call("turns.begin", {**request, "messages": payloads(second)})
        history = await owner.call("conversations.history", conversation="ann/inn")
        assert (retried["reply"]["id"] == lost["reply"]["id"]) is is_retry
        assert len(history["messages"]) == (4 if is_retry else 6)


@pytest.mark.parametrize("retries", [0, 1])
@in_virtual_time
async def test_a_failed_request_deletes_only_its_own_empty_reply(tmp_path, retries):
    async with simulated_owner(tmp_path) as owner:
        request = TurnRequest("ann", messages=payloads("u1"), conversation="ann/inn")
        calls = [PersonaCalls(owner._route, "mira", b"", 600.0) for _ in range(1 + retries)]
        failed, *others = [await begin(one, request) for one in calls]
        recorder = Recorder(calls[0])
        recorder.end()
        await recorder.record("ann/inn", failed.reply)
        _, *replies = await calls[0].history("ann/inn", 10)
        assert [one.id for reply in replies for one in reply.versions()] == [one.reply.alternative for one in others]


@in_virtual_time
async def test_a_retry_that_arrives_while_the_empty_reply_is_deleted_keeps_its_reply(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        request = TurnRequest("ann", messages=payloads("u1"), conversation="ann/inn")
        retry_calls = PersonaCalls(owner._route, "mira", b"", 600.0)
        retries = []

        async def retry_after_first_deletion(handler, *arguments):
            try:
                return await owner._route(handler, *arguments)
            finally:
                if handler == "conversations.delete_message" and not retries:
                    retries.append(await begin(retry_calls, request))

        failed = await begin(PersonaCalls(owner._route, "mira", b"", 600.0), request)
        recorder = Recorder(PersonaCalls(retry_after_first_deletion, "mira", b"", 600.0))
        recorder.end()
        await recorder.record("ann/inn", failed.reply)
        _, *replies = await retry_calls.history("ann/inn", 10)
        stored = [one.id for reply in replies for one in reply.versions()]
        assert stored == [retries[0].reply.alternative]


async def fail_without_output(calls, start):
    recorder = Recorder(calls)
    recorder.end()
    await recorder.record(start.conversation, start.reply)


@pytest.mark.parametrize("script", ["u2", "u1 g1 u2"], ids=["newest message", "transcript"])
@in_virtual_time
async def test_a_retry_that_has_read_the_empty_reply_before_its_deletion_is_stored(tmp_path, monkeypatch, script):
    async with simulated_owner(tmp_path) as owner:
        await owner.say(sentence("u1"))
        await owner.say(sentence("g1"), author="mira", user="ann")
        calls = PersonaCalls(owner._route, "mira", b"", 600.0)
        request = {"user": "ann", "conversation": "ann/inn", "messages": payloads(script)}
        failures = [await begin(calls, TurnRequest(**request))]
        store = writer.ChatWriter.store

        async def store_after_deletion(self):
            if failures:
                await fail_without_output(calls, failures.pop())
            return await store(self)

        monkeypatch.setattr(writer.ChatWriter, "store", store_after_deletion)
        retried = await owner.call("turns.begin", request)
        history = await calls.history("ann/inn", 10)
        assert [one.content for one in history] == [*map(sentence, ("u1", "g1", "u2")), ""]
        assert history[-1].id == retried["reply"]["id"]


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@in_virtual_time
async def test_a_request_and_its_retry_that_both_fail_leave_only_the_question(tmp_path, order):
    async with simulated_owner(tmp_path) as owner:
        request = TurnRequest("ann", messages=payloads("u1"), conversation="ann/inn")
        calls = [PersonaCalls(owner._route, "mira", b"", 600.0) for _ in order]
        starts = [await begin(one, request) for one in calls]
        for index in order:
            await fail_without_output(calls[index], starts[index])
        assert [one.content for one in await calls[0].history("ann/inn", 10)] == [sentence("u1")]


@pytest.mark.parametrize(("reason", "questions"), [("unknown", 2), ("error", 1)])
@in_virtual_time
async def test_a_repeat_is_no_retry_if_the_server_never_ends_its_replies(tmp_path, reason, questions):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("Good evening")
        await owner.say("Welcome", author="mira", user="ann")
        request = TurnRequest("ann", messages=payloads("u2"), conversation="ann/inn")
        for _ in range(2):
            calls = PersonaCalls(owner._route, "mira", b"", 600.0)
            start = await begin(calls, request)
            recorder = Recorder(calls)
            recorder.output.new_text.append("Once")
            recorder.output.on_stream_end(is_broken=reason == "error")
            recorder.end()
            await recorder.record("ann/inn", start.reply)
        stored = [one.content for one in await calls.history("ann/inn", 10)]
        assert (stored.count(sentence("u2")), stored.count("Once")) == (questions, 2)
