"""A member reaches other cells only through requests that its grants cover, and a cell needs the key."""

import pytest
import uvloop
from msgspec import inspect

from agent.documents.forwarding.forwarder import Operation
from pilotfish import AccessDenied
from tests.across.integration.access.test_members import declared, instance_of
from tests.harness.documents.cells import CELL_KEY, CELLS_PORT, Cells
from tests.harness.members import GuardedRegions
from tests.harness.net.addresses import loopback_address

pytestmark = pytest.mark.slow


def test_member_cannot_run_the_operations_of_cells(tmp_path):
    address = f"{loopback_address()}:{CELLS_PORT}"
    members = {"eu": {"region": "eu", "addresses": [address]}}
    cells = {"name": "eu", "directory": "eu", "bind": address, "keys": [CELL_KEY], "members": members}
    grants = {"game": [{"resource": "state", "prefix": "scenes/inn/", "allow": "write"}]}
    operations = {name: operation for name, operation in declared(Operation).items() if name.startswith("cells.")}

    async def try_each(region):
        async with region.peer("game", "eu") as peer:
            for name, operation in operations.items():
                outcome = await peer.call(name, instance_of(inspect.type_info(operation.decode_query.__self__.type)))
                assert outcome.error[0] == 403, name

    with GuardedRegions(tmp_path, "eu", "eu-game-client", grants=grants, strong=True, cells=cells) as region:
        uvloop.run(try_each(region))
        game = region.client("eu-game-client")
        assert game.scene("inn").post("ann", "hello").data == "hello"
        for refused in (lambda: game.scene("vault").state(), lambda: game.place_user("ann")):
            with pytest.raises(AccessDenied):
                refused()


def test_cell_with_another_key_gets_nothing(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        cells.client("eu").documents.document("notes", "ann").put({"text": "private"})
        cells.agents["us"].stop()
        config = cells.config("us")
        config["cells"]["keys"] = ["A" * 43 + "="]
        with cells.over.agent("us", config):
            assert cells.request("us", "GET", "documents/notes/ann").json()["error"] == "cell_unavailable"
