import uuid

import pytest

from tests.harness.rooms.yjs import Yjs


@pytest.fixture(scope="module")
def node():
    with Yjs() as process:
        yield process


@pytest.fixture
def yjs(node):
    yield node
    node.run("leaveAll()")


@pytest.fixture
def name():
    return uuid.uuid4().hex
