from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.harness.objects.services import ObjectsRig


@pytest.fixture
def make() -> Iterator[Callable[..., ObjectsRig]]:
    made: list[ObjectsRig] = []

    def one(**config: Any) -> ObjectsRig:
        made.append(ObjectsRig(**config))
        return made[-1]

    yield one
    for rig in made:
        rig.close()
