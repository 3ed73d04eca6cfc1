"""The checks from which browser rules are built."""

import pytest

from tests.roleplay.unit.browser.requests import OTHER_USERS, WRITES, passes_token, refused, request_of


def test_head_counts_as_a_read_and_other_methods_as_themselves():
    assert request_of("HEAD inn").method == "GET"
    for method in ("GET", *WRITES):
        assert request_of(f"{method} inn").method == method


def test_text_must_be_utf_8():
    assert request_of("GET inn?id=%C3%A9").parameter("id") == "é"
    with refused(400, "path"):
        request_of("GET \xff")
    with refused(400, "id"):
        request_of("GET inn?id=%FF").parameter("id")


def test_absent_values_are_empty():
    request = request_of("POST inn", {"null": None})
    assert request.parameter("id") == request.field("id") == request.field("null") == ""
    assert request.flag("lore") is False


@pytest.mark.parametrize("value", [b"7", b"[]", b'"\xff"'])
def test_a_field_of_another_type_is_a_bad_request(value):
    request = request_of("POST inn", b'{"value": %b}' % value)
    with refused(400, "expected text"):
        request.field("value")
    with refused(400, "expected true or false"):
        request.flag("value")


def test_write_access_includes_read_access_but_not_the_reverse():
    request = request_of("GET inn")
    rooms = {"hall": "read", "den": "write"}
    request.require("room", rooms, "hall", write=False)
    request.require("room", rooms, "den", write=False)
    request.require("room", rooms, "den", write=True)
    with refused(match="no write access to room 'hall'"):
        request.require("room", rooms, "hall", write=True)
    with refused(match="no read access to room 'attic'"):
        request.require("room", rooms, "attic", write=False)


@pytest.mark.parametrize("other", OTHER_USERS)
def test_a_user_owns_only_their_name_and_those_below_it(other):
    request = request_of("GET inn")
    request.require_own("document", "ann")
    request.require_own("document", f"ann/{other}")
    for name in (other, f"{other}/ann"):
        with refused():
            request.require_own("document", name)


@pytest.mark.parametrize(("query", "expected"), [("", "ann/"), ("?prefix=", "ann/"), ("?prefix=ann/2", "ann/2")])
def test_a_listing_is_narrowed_to_the_user(query, expected):
    request = request_of(f"GET notes{query}")
    assert request.narrow_prefix() == expected
    assert request.parameters == {"prefix": expected.encode()}


def test_a_prefix_that_also_matches_longer_user_ids_is_refused():
    with refused():
        request_of("GET notes?prefix=ann").narrow_prefix()


@pytest.mark.parametrize("named", ["", "ann"])
def test_a_write_is_attributed_to_the_user(named):
    request = request_of(f"POST inn?subject={named}", {"author": named})
    request.set_field_to_user("author")
    request.set_parameter_to_user("subject")
    assert request.fields == {"author": "ann"}
    assert request.parameters == {"subject": b"ann"}


@pytest.mark.parametrize("other", OTHER_USERS)
def test_a_write_in_the_name_of_another_user_is_refused(other):
    request = request_of(f"POST inn?subject={other}", {"author": other})
    with refused():
        request.set_field_to_user("author")
    with refused():
        request.set_parameter_to_user("subject")


def test_the_passed_token_replaces_one_that_the_client_has_named():
    request = request_of("POST inn?user_token=9e9/bob")
    request.pass_token()
    assert passes_token(request)


def test_a_refusal_repeats_only_the_start_of_a_long_name():
    with refused(match="found 'bob/xxx") as raised:
        request_of("GET inn").require_own("document", "bob/" + "x" * 4000)
    assert len(raised.value.detail) < 400
