"""A blocking listing reads ahead, and still yields every item before an error."""

from contextlib import closing
from itertools import islice

import pytest

from pilotfish.portal import READ_AHEAD, Portal


@pytest.fixture
def portal():
    with closing(Portal()) as started:
        yield started


async def numbers(count, produced, error=None):
    for number in range(count):
        produced.append(number)
        yield number
    if error is not None:
        raise error


@pytest.mark.parametrize("count", [0, 1, READ_AHEAD, 2 * READ_AHEAD + 1])
def test_every_item_arrives_once_and_before_the_error(portal, count):
    assert list(portal.iterate_stored(numbers(count, []))) == list(range(count))
    received = []
    with pytest.raises(LookupError):
        received.extend(portal.iterate_stored(numbers(count, [], LookupError())))
    assert received == list(range(count))


def test_a_caller_that_stops_early_does_not_read_the_rest(portal):
    produced = []
    assert list(islice(portal.iterate_stored(numbers(10 * READ_AHEAD, produced)), 3)) == [0, 1, 2]
    assert len(produced) == READ_AHEAD
