"""A query that is answered from cached documents still sees every write, and its short session token still implies them."""

import pytest

from pilotfish import Unavailable
from tests.harness.documents.regions import DocumentRegions, impatiently

PLAYERS = [f"player-{number:02}" for number in range(60)]


def ranking(documents, field):
    return [snapshot.id for snapshot in documents.query("players", order_by=field)]


def test_repeated_queries_follow_writes_and_share_a_token_until_the_next(tmp_path):
    settings = {"collections": {"players": {"indexes": ["score", "age"]}}}
    with DocumentRegions(tmp_path, "eu", "us", documents=settings) as regions:
        writer = regions.client("eu").documents
        for number, name in enumerate(PLAYERS):
            writer.document("players", name).put({"score": number, "age": -number})
        first, second, third = (writer.new_session() for _ in range(3))
        for reader in (first, second):
            assert (ranking(reader, "score"), ranking(reader, "age")) == (PLAYERS, PLAYERS[::-1])
        assert first.session == second.session and "," not in first.session
        assert ranking(regions.client("us").documents.new_session(first.session), "score") == PLAYERS

        regions.cut()
        writer.document("players", PLAYERS[0]).patch({"score": 100})
        assert (ranking(third, "score"), ranking(third, "age")) == ([*PLAYERS[1:], PLAYERS[0]], PLAYERS[::-1])
        abroad = regions.client("us", 1.0).documents.new_session(third.session)
        with pytest.raises(Unavailable):
            impatiently(abroad.document("players", PLAYERS[0]).get)
        regions.heal()
        assert regions.client("us").documents.new_session(third.session).document("players", PLAYERS[0]).get().value["score"] == 100
