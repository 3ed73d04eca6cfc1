"""The list of erasures beside the backups."""

import json

import pytest

from agent.backup.erasures import FILE_NAME, UNNAMED, Erased, Installation, extend_list, read_list

ANN = Erased("ann", user_only=False)


@pytest.mark.parametrize("times", [(10.0, 20.0), (20.0, 10.0)])
def test_the_latest_time_wins_whichever_store_saves_last(tmp_path, times):
    for time in times:
        extend_list(tmp_path, Installation({"a"}, {ANN: time}, {"bob": time}))
    assert read_list(tmp_path / FILE_NAME) == {"a": Installation({"a"}, {ANN: 20.0}, {"bob": 20.0})}


def test_installations_stay_apart_until_a_store_knows_both(tmp_path):
    extend_list(tmp_path, Installation({"a"}, {ANN: 10.0}))
    assert extend_list(tmp_path, Installation({"b"}))["b"].erasures == {}
    assert extend_list(tmp_path, Installation({"a", "b", "c"})) == {"a": Installation({"a", "b", "c"}, {ANN: 10.0})}


def test_a_store_claims_only_its_own_lines_of_an_earlier_version(tmp_path):
    (tmp_path / FILE_NAME).write_text('{"subject":"ann","time":10.0}\n{"subject":"bob","time":10.0}\n')
    bob = Erased("bob", user_only=False)
    listed = extend_list(tmp_path, Installation({"a"}, {ANN: 10.01, bob: 500.0}))
    assert listed[UNNAMED].erasures == {bob: 10.0}


def test_an_earlier_version_takes_no_revocation_for_an_erasure(tmp_path):
    extend_list(tmp_path, Installation({"a"}, {ANN: 10.0}, {"bob": 20.0}))
    lines = map(json.loads, (tmp_path / FILE_NAME).read_text().splitlines())
    assert {line["subject"]: line["time"] for line in lines} == {"": 0, "ann": 10.0, "bob": 0}
