"""No spelling of a Cookie header hides a session from the cache, and the manual lists the neutral cookies."""

import re
from contextlib import suppress
from http.cookies import CookieError, SimpleCookie
from urllib.parse import unquote

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cache.http.cookies import credential_cookies
from tests.harness.agent import ROOT
from tests.harness.budget import examples

PIECES = ["_ga=1", "theme=a", "sid=ann", "SID=ann", "%73id=ann", "sid =ann", "; ", ";", " ", ",", "\t", "=", '"', "x"]


def has_session(header):
    """Whether some server would find the cookie: they split at different characters, and some decode names or ignore their case."""
    names = {pair.partition("=")[0] for pair in re.split("[;,]", header) if "=" in pair}
    names |= {unquote(pair.partition("=")[0]) for pair in header.split(";") if "=" in pair}
    with suppress(CookieError):
        names |= set(SimpleCookie(header))
    return "sid" in {name.strip().lower() for name in names}


@pytest.mark.parametrize("session_cookies", [(), ("sid",), ("other", "si*")])
@settings(max_examples=examples(300))
@given(header=st.lists(st.sampled_from(PIECES), max_size=8).map("".join))
def test_a_session_always_counts(session_cookies, header):
    counted = credential_cookies(header.encode(), session_cookies)
    assert all(pair in header.encode() for pair in counted)
    assert counted or not has_session(header)


@pytest.mark.parametrize("name", ["_gap", "x_ga", "_gateway_session", "AWSELBAuthSessionCookie-0", "CF_Authorization", "ajs_anonymous_id"])
def test_similar_names_count(name):
    assert credential_cookies(f"_ga=1; {name}=1; _gid=1".encode(), ()) == [f"{name}=1".encode()]


def test_the_cookies_in_the_manual_are_neutral():
    rows = re.findall(r"^\|[^|]*cookies[^|]*\|(.*)", (ROOT / "docs/guides/caching.md").read_text(), re.MULTILINE)
    names = [name.replace("*", "1") for name in re.findall(r"`(.*?)`", "".join(rows)) if name != "CORS"]
    assert len(names) > 30
    assert credential_cookies("; ".join(f"{name}=a.b" for name in names).encode(), ()) == []
