import pytest

from tests.across.compat.stored.fixtures import SavedRelease


@pytest.fixture
def saved(request, tmp_path):
    return SavedRelease(request.param, tmp_path)
