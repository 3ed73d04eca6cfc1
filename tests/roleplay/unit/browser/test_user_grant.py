"""Which grants are valid, and what they cover."""

import msgspec
import pytest

from agent.runtime.api.user_grant import UserGrant, VerifiedToken
from tests.roleplay.unit.browser.requests import refused

PERSONA_GRANTS = ("conversations", "memories", "conversations_by_prefix", "memories_by_prefix")


def parse(**claims):
    return msgspec.convert({"user": "ann", **claims}, UserGrant)


def test_a_grant_allows_nothing_that_it_does_not_name():
    granted = {name: value for name, value in msgspec.structs.asdict(parse()).items() if value}
    assert granted == {"user": "ann"}


def test_a_grant_is_encoded_without_its_defaults():
    assert msgspec.to_builtins(parse(export=True)) == {"user": "ann", "export": True}


def test_a_misspelled_grant_is_refused():
    with pytest.raises(msgspec.ValidationError, match="unknown field"):
        parse(exports=True)


def test_a_rule_cannot_change_the_grant_that_later_requests_share():
    with pytest.raises(AttributeError):
        parse().erase = True


@pytest.mark.parametrize(
    ("claims_with", "shortest", "longest"),
    [
        (lambda text: {"user": text}, 1, 128),
        (lambda text: {"name": text}, 0, 200),
        (lambda text: {"collections": {text: "read"}}, 1, 200),
        (lambda text: {"memories_by_prefix": {text: "read"}}, 0, 200),
    ],
    ids=["user", "display name", "resource", "prefix"],
)
def test_names_have_the_lengths_that_the_api_publishes(claims_with, shortest, longest):
    for length in (0, 1, longest, longest + 1):
        claims = claims_with("x" * length)
        if shortest <= length <= longest:
            parse(**claims).check()
        else:
            with pytest.raises(msgspec.ValidationError):
                parse(**claims)


@pytest.mark.parametrize("kind", ["conversations", "memories"])
@pytest.mark.parametrize(
    ("by_name", "by_prefix", "expected"),
    [
        ({}, {}, {}),
        ({"in": "write"}, {"inn2": "write", "nn": "write"}, {}),
        ({"inn": "read"}, {"bar": "write"}, {"inn": "read"}),
        ({}, {"": "read"}, {"inn": "read"}),
        ({"inn": "write"}, {"in": "read"}, {"inn": "write"}),
        ({"inn": "read"}, {"i": "read", "in": "write"}, {"inn": "write"}),
    ],
)
def test_a_persona_gets_the_greatest_access_of_its_name_and_prefixes(kind, by_name, by_prefix, expected):
    grant = parse(**{kind: by_name, f"{kind}_by_prefix": by_prefix})
    found = {"conversations": grant.conversations_of("inn"), "memories": grant.memories_of("inn")}
    assert found == {"conversations": {}, "memories": {}, kind: expected}


@pytest.mark.parametrize(
    "claims",
    [
        {"user": "ann/1"},
        {"user": "ann\n"},
        *({"collections": {name: "read"}} for name in ("personas", "rooms", "scene-events")),
        *({kind: {"inn/conversations": "read"}} for kind in PERSONA_GRANTS),
        *({"group_chats": {name: "read"}} for name in ("inn", "inn/", "/party", "inn/par\x00ty")),
        *({kind: {"ann": "read"}} for kind in ("conversations", "memories", "scenes", "rooms")),
    ],
    ids=ascii,
)
def test_a_grant_that_could_reach_other_data_is_refused(claims):
    with refused(400):
        parse(**claims).check()


def test_a_user_may_have_group_chats_and_their_own_scenes_and_rooms():
    grant = parse(group_chats={"inn/bob/party": "write"}, scenes={"ann/1": "write"}, rooms={"ann/1": "read"}, collections={"ann": "read"})
    assert grant.check() is None


def test_the_handler_learns_when_and_for_whom_a_token_was_issued():
    assert VerifiedToken(parse(), 12.5, 99.0).parameter == b"12.5/ann"
