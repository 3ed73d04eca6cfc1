"""What a put does with the fields that it leaves unchanged."""

import sqlite3
from contextlib import closing

from agent.documents.storage.sqlite import FILE_NAME
from tests.harness.documents.regions import DocumentRegions

SAVED = {"gold": 10, "items": {"sword": 1, "shield": 1}}


def writes_in_rows(folder):
    """How many writes the stored entries of the collection `saves` come from."""
    with closing(sqlite3.connect(folder / FILE_NAME)) as database:
        return database.execute("SELECT count(DISTINCT sequence) FROM partition_entries WHERE collection = 'saves'").fetchone()[0]


def test_a_sole_replica_leaves_unchanged_fields_in_place(tmp_path):
    with DocumentRegions(tmp_path, "eu") as regions:
        save = regions.client("eu").documents.document("saves", "ann")
        save.put(SAVED)
        save.put({**SAVED, "gold": 11})
        assert save.get().value == {**SAVED, "gold": 11}
        assert writes_in_rows(tmp_path / "eu") == 2


def test_a_put_wins_over_another_regions_earlier_writes_with_every_field(tmp_path):
    earlier_writes = {
        "patched": lambda save: save.patch({"items": {"sword": 5, "shield": None}}),
        "deleted": lambda save: save.delete(),
    }
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        eu, us = regions.client("eu").documents, regions.client("us").documents
        for name in earlier_writes:
            eu.document("saves", name).put(SAVED)
            us.document("saves", name, max_staleness_s=0).get()
        regions.cut()
        for name, write in earlier_writes.items():
            write(us.document("saves", name))
        for name in earlier_writes:
            for gold in (11, 12):  # the second is later even within one millisecond
                eu.document("saves", name).put({**SAVED, "gold": gold})
        regions.heal()
        for name in earlier_writes:
            for documents in (eu, us):
                assert documents.document("saves", name, max_staleness_s=0).get().value == {**SAVED, "gold": 12}
