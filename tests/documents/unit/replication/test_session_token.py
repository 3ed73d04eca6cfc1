"""Version vectors as session tokens."""

import pytest

from agent.core.clocks.session_token import decode_token, encode_token


def test_token_lists_origins_in_order():
    assert encode_token("notes", {"b": 7, "a": 1}) == "notes:a:1,notes:b:7"


def test_joined_tokens_give_the_latest_version_of_one_collection():
    token = "notes:a:5,,chats:a:9,saves:c:9,notes:a:3,notes:b:0,notes:d:1,notes:d:2"
    assert decode_token("notes", token) == {"a": 5, "b": 0, "d": 2}
    assert decode_token("notes", "") == {}


@pytest.mark.parametrize("token", ["notes", "notes:a", "notes:z:1", "notes:a:-1", "notes:a:1 ", "notes:a:1,saves"])
def test_malformed_token_is_refused(token):
    with pytest.raises(ValueError, match="malformed session token"):
        decode_token("notes", token)
