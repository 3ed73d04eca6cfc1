import sys
from itertools import count

import pytest

from tests.harness.agent import ROOT

_numbers = count(1)


def crashing(folder):
    return sys.executable, str(ROOT / "tests/harness/documents/crashing_cell.py"), str(folder)


def texts(client, conversation, persona="mira"):
    return [message.content for message in client.persona(persona).history(conversation, 1000)]


@pytest.fixture
def user():
    """A name that no other test has used, and that is no prefix of another test's."""
    return f"user{next(_numbers):04}"
