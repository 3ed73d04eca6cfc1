import pytest

from agent.documents.config import DocumentCollection
from agent.documents.replication.core import partitions
from tests.documents.sim.world import World


@pytest.fixture
def world(tmp_path):
    """Only the region `eu` may store the collection `private`."""
    collections = {"private": DocumentCollection(regions=("eu",)), "notes": DocumentCollection()}
    with World(tmp_path, collections=collections, history=100.0, retire_after=1000.0) as world:
        yield world


@pytest.fixture
def eu(world):
    return world.start("eu/1")


@pytest.fixture
def us(world):
    return world.start("us/1")


@pytest.fixture
def one_partition(monkeypatch):
    """Puts every document into the partition that `stores.partition` returns."""
    monkeypatch.setattr(partitions, "crc32", lambda name: 0)
