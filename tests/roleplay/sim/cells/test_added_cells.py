"""Requests to all cells wait only for those that can have data."""

from unittest.mock import patch

import pytest

from agent.documents.config import DocumentsConfig


def statuses(agent):
    paths = ("documents/notes", "personas/mira/conversations?all_users=true")
    return {agent.attempt("GET", path).status for path in paths}


@pytest.mark.parametrize("event", ["sign-up", "move", "restore"])
def test_added_cell_is_waited_for_once_it_may_have_data(world, event):
    world.cut_off.add("ap")
    world.start("ap", b"")
    eu, us = (world.start(name, b"", members=["eu", "us"]) for name in ("eu", "us"))
    us.put("ann")
    eu.reload()
    us.reload()
    assert statuses(eu) == statuses(us) == {200}

    world.cut_off.clear()
    if event == "sign-up":
        world["ap"].put("bob")
    elif event == "move":
        assert us.move("ann", "ap")["complete"]
    world.cut_off.add("ap")
    eu = world.start("eu", eu.backup(), is_restored=event == "restore")
    assert statuses(eu) == statuses(us) == {503}


def test_restricted_collection_is_listed_in_its_region(eu, us):
    eu.put("ann")
    with patch.object(DocumentsConfig, "allows", lambda _, collection, region: collection != "notes" or region == "eu"):
        assert [one["id"] for one in eu.request("GET", "documents/notes")["documents"]] == ["ann"]
        assert us.attempt("GET", "documents/notes").status == 403


def test_closed_cell_reports_the_erasures_that_it_must_repeat(world, eu, us):
    def pending():
        return [one["name"] for one in eu.request("GET", "cells")["cells"] if one.get("pending_erasures")]

    eu.put("ann")
    us.reload(us=0)
    us.request("DELETE", "subjects/ann")
    assert pending() == []
    us.request("DELETE", "subjects/ann", repeat_after="30s")
    assert pending() == ["us"]
    world.sleep(40)
    assert pending() == []
