"""The grants that requests for conversations and memories need."""

import msgspec
import pytest

from agent.core.access import RequiredGrant
from agent.roleplay.chat import rules
from agent.roleplay.chat.personas.model import ChatScope
from tests.roleplay.unit.browser.requests import OTHER_USERS, WRITES, call_of, confined, passes_token, refused

OWNER = {"conversations": {"inn": "write"}}
MEMBER = {"group_chats": {"inn/party": "write"}}
IMPORTER = {**OWNER, "imports": True}
REMEMBERED = {"memories": {"inn": "write"}}


def test_a_backend_needs_a_grant_for_the_persona():
    call = call_of("POST inn")
    assert list(rules.read_persona(call)) == [RequiredGrant("documents", "read", b"personas/inn/")]
    assert list(rules.write_persona(call)) == [RequiredGrant("documents", "write", b"personas/inn/")]


# -- conversations


@pytest.mark.parametrize("rule", [rules.own_conversation, rules.joined_conversation, rules.change_message, rules.stream_own_message])
def test_a_user_reaches_only_their_own_conversations_with_granted_personas(rule):
    reader = {"conversations": {"inn": "read"}}
    assert passes_token(confined(rule, "GET inn?conversation=ann/1", **reader))
    for method in WRITES:
        confined(rule, f"{method} inn?conversation=ann/1&id=any", **OWNER)
        with refused():
            confined(rule, f"{method} inn?conversation=ann/1", **reader)
    for target in ("bar?conversation=ann/1", "inn?conversation=ann", "inn?conversation=ann2/1", "inn"):
        with refused():
            confined(rule, f"GET {target}", **OWNER)


def test_a_member_writes_to_a_group_chat_only_with_write_access():
    reader = {"group_chats": {"inn/party": "read"}}
    assert passes_token(confined(rules.joined_conversation, "GET inn?conversation=party", **reader))
    for method in WRITES:
        confined(rules.joined_conversation, f"{method} inn?conversation=party", **MEMBER)
        with refused():
            confined(rules.joined_conversation, f"{method} inn?conversation=party", **reader)


def test_a_member_cannot_change_the_group_chat_itself():
    with refused():
        confined(rules.describe_own_conversation, "PATCH inn?conversation=party", {}, **MEMBER, **OWNER)


def test_a_persona_name_with_a_slash_matches_no_group_chat():
    with refused():
        confined(rules.joined_conversation, "GET inn/bob?conversation=party", group_chats={"inn/bob/party": "write"})


def test_a_member_changes_only_their_own_messages():
    confined(rules.change_message, "DELETE inn?conversation=party&id=ann/m", **MEMBER, **OWNER)
    with refused():
        confined(rules.change_message, "DELETE inn?conversation=party&id=bob/m", **MEMBER, **OWNER)
    with refused(match="branch"):
        confined(rules.change_message, "PATCH inn?conversation=party&id=ann/m", {"branch": True}, **MEMBER)


def test_the_owner_of_a_group_chat_changes_any_message_only_with_write_access():
    line = "DELETE inn?conversation=ann/party&id=bob/m"
    member = {"group_chats": {"inn/ann/party": "write"}}
    confined(rules.change_message, line, **member, **OWNER)
    with refused(match="id: found 'bob/m'"):
        confined(rules.change_message, line, **member, conversations={"inn": "read"})


def add_message(grants, **fields):
    conversation = "party" if grants is MEMBER else "ann/1"
    return confined(rules.add_own_message, "POST inn", {"conversation": conversation, **fields}, **grants)


def test_a_message_is_attributed_to_the_user():
    request = add_message(OWNER)
    assert request.fields.keys() == {"conversation", "author", "user"}
    assert request.fields["author"] == request.fields["user"] == "ann"


@pytest.mark.parametrize("field", ["author", "user", "author_name"])
def test_a_message_in_another_name_is_refused(field):
    with refused(match=field):
        add_message({**OWNER, "name": "Ann"}, **{field: "inn"})


@pytest.mark.parametrize("fields", [{}, {"author_name": "Ann"}])
def test_a_message_gets_the_tokens_display_name(fields):
    assert add_message({**OWNER, "name": "Ann"}, **fields).fields["author_name"] == "Ann"


def test_a_members_message_has_an_id_below_their_name():
    assert add_message(MEMBER, id="ann/m").fields["id"] == "ann/m"
    assert "id" not in add_message(MEMBER, alternative_to="ann/m").fields
    for field in ("id", "alternative_to"):
        with refused(match=field):
            add_message(MEMBER, **{field: "bob/m"})


@pytest.mark.parametrize(("rule", "grants"), [(rules.add_own_message, MEMBER), (rules.add_own_memory, REMEMBERED)])
def test_a_generated_id_repeats_only_for_a_retry(rule, grants):
    def new_id(key):
        return confined(rule, "POST inn", {"conversation": "party"}, idempotency_key=key, **grants).fields["id"]

    assert new_id("key") == "ann/key"
    assert new_id("").startswith("ann/")
    assert new_id("") != new_id("")


@pytest.mark.parametrize("rule", [rules.add_own_message, rules.stream_own_message])
def test_a_payload_must_have_the_role_user(rule):
    def send(payload):
        confined(rule, "POST inn?conversation=ann/1", b'{"conversation": "ann/1", "payload": %b}' % payload, **OWNER)

    send(b"null")
    send(b'{"role": "user"}')
    for payload in (b"{}", b'{"role": "system"}', b'{"role": "assistant"}', b'{"role": "users"}'):
        with refused():
            send(payload)
    for payload in (b"[]", b'"user"', b'{"role": "\xff"}'):
        with refused(400):
            send(payload)


def import_messages(body, grants=IMPORTER, conversation="ann/1"):
    return confined(rules.import_own_messages, f"POST inn?conversation={conversation}", body, **grants)


def test_an_import_needs_its_own_grant_and_the_users_conversation():
    with refused(match="may not import"):
        import_messages({}, OWNER)
    with refused():
        import_messages({}, conversation="bob/1")


def test_imported_messages_all_become_the_users_data():
    assert import_messages({"messages": [{"author": "inn"}, {"user": "ann"}]}).fields["user"] == "ann"
    with refused():
        import_messages({"messages": [{"user": "ann"}, {"user": "bob"}]})


@pytest.mark.parametrize("messages", [b"{}", b"[7]", b'[{"user": "\xff"}]'])
def test_a_malformed_import_is_a_bad_request(messages):
    with refused(400):
        import_messages(b'{"messages": %b}' % messages)


def test_a_described_conversation_belongs_to_the_user():
    assert confined(rules.describe_own_conversation, "PATCH inn?conversation=ann/1", {}, **OWNER).fields == {"user": "ann"}


def test_a_personas_listing_shows_only_the_users_conversations():
    assert confined(rules.list_own_conversations, "GET inn", **OWNER).parameter("prefix") == "ann/"
    with refused():
        confined(rules.list_own_conversations, "GET bar", **OWNER)


@pytest.mark.parametrize(
    ("grants", "scope"),
    [
        (OWNER, ChatScope(personas=["inn"])),
        ({"conversations_by_prefix": {"in": "read"}}, ChatScope(persona_prefixes=["in"])),
        (MEMBER, ChatScope(group_chats=["inn/party"])),
    ],
)
def test_recent_chats_stay_within_the_token(grants, scope):
    request = confined(rules.own_chats, "GET ann?within={}", **grants)
    assert msgspec.json.decode(request.parameters["within"], type=ChatScope) == scope
    for other in OTHER_USERS:
        with refused():
            confined(rules.own_chats, f"GET {other}", **grants)


def test_recent_chats_need_a_grant_for_some_chat():
    with refused():
        confined(rules.own_chats, "GET ann", **REMEMBERED)


# -- memories


def test_recall_needs_read_access_and_covers_only_the_user():
    assert confined(rules.recall_own_memories, "POST inn", {}, memories={"inn": "read"}).fields == {"user": "ann"}
    with refused():
        confined(rules.recall_own_memories, "POST inn", {}, **OWNER)


def test_lore_needs_its_own_grant():
    confined(rules.recall_own_memories, "POST inn", {"lore": True}, lore=True, **REMEMBERED)
    with refused(match="lore"):
        confined(rules.recall_own_memories, "POST inn", {"lore": True}, **REMEMBERED)


@pytest.mark.parametrize("rule", [rules.add_own_memory, rules.forget_own_memory, rules.forget_own_memories])
def test_changing_memories_needs_write_access(rule):
    assert passes_token(confined(rule, "POST inn?id=ann/m", {}, **REMEMBERED))
    with refused():
        confined(rule, "POST inn?id=ann/m", {}, memories={"inn": "read"})


@pytest.mark.parametrize("rule", [rules.add_own_memory, rules.forget_own_memory])
def test_another_users_memory_is_out_of_reach(rule):
    with refused():
        confined(rule, "POST inn?id=bob/m", {"id": "bob/m"}, **REMEMBERED)


def test_added_and_forgotten_memories_are_the_users():
    assert confined(rules.add_own_memory, "POST inn", {"id": "ann/m"}, **REMEMBERED).fields == {"id": "ann/m", "user": "ann"}
    assert confined(rules.forget_own_memories, "POST inn", {}, **REMEMBERED).fields == {"user": "ann"}
