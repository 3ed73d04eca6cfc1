"""Two releases with the production values are linked as cells, as docs/operations/cells.md describes. The tests run in order."""

import json

import pytest

from tests.across.containers import region
from tests.across.containers.cluster import FULL, apply, await_rollouts, create_secret, new_cluster, pod, restart_counts
from tests.across.containers.region import IDLE, STORES, printing
from tests.across.containers.shell import build, eventually, run
from tests.harness.access import token

CELLS = ("eu", "us")
MEMBERS = {cell: {"region": cell, "addresses": [f"pilotfish-{cell}-cell.pilotfish-{cell}.svc:7952"], "capacity": 100} for cell in CELLS}
IN_DATABASE = "kubectl --namespace stores exec db --"
SENTENCE = "Hello from Ohio"
HISTORY = "[message.content for message in sidecar.persona('mira').history('user_7/first')]"


def values(cell):
    """The cells share a Kubernetes cluster, so each injector leaves the other's application alone."""
    grants = {f"/ns/game-{one}/sa/default": [{"resource": "documents", "allow": "write"}] for one in CELLS}
    return {
        "region": cell,
        "cells": {"name": cell, "directory": "eu", "keysSecret": "cell-keys", "members": MEMBERS, "service": {"type": "ClusterIP"}},
        "injector": {"excludedNamespaces": [f"game-{other}" for other in CELLS if other != cell]},
        "access": {"tokens": [token("ops", "admin")], "grants": grants},
        "platform": {"replicas": 2 if cell == "us" else 1},  # one address then leads to either owner
        "gateway": {"enabled": False},
        "database": None,
    }


def in_game(cell):
    return f"kubectl --namespace game-{cell} exec -i game -c app -- python -"


def call(cell, expression):
    return run(in_game(cell), printing(expression)).strip()


def cells_command(cell):
    return f"kubectl --namespace pilotfish-{cell} exec pilotfish-{cell}-data-0 -- env PILOTFISH_ACCESS_TOKEN=ops pilotfish cells"


def cells_with_the_text():
    dumps = {cell: run(f"{IN_DATABASE} pg_dump --username app {cell}") for cell in CELLS}
    return [cell for cell, dump in dumps.items() if SENTENCE in dump or SENTENCE.encode().hex() in dump]


@pytest.fixture(scope="module", autouse=True)
def _cells():
    build("full", "stores")
    with new_cluster("cells", FULL, *STORES):
        region.start_stores()
        keyring = json.dumps([run("openssl rand -base64 32").strip()])
        for cell in CELLS:
            run(f"{IN_DATABASE} createdb --username app {cell}")
            region.install(values(cell), f"pilotfish-{cell}", database=cell)
            create_secret("cell-keys", f"pilotfish-{cell}", **{"keyring.json": keyring})
        for cell in CELLS:
            await_rollouts(f"pilotfish-{cell}")
            region.create_injected_namespace(f"game-{cell}")
            apply(f"game-{cell}", pod("game", IDLE))
        for cell in CELLS:
            eventually(f"{cells_command(cell)} status")
            eventually(in_game(cell), "[]", printing(HISTORY))
        yield


def test_a_chat_is_written_through_one_cell_and_stored_in_the_other():
    assert call("eu", "sidecar.place_user('user_7', region='us')") == "us"
    call("eu", f"sidecar.persona('mira').add_message('user_7/first', 'user_7', {SENTENCE!r})")
    for cell in CELLS:
        assert call(cell, HISTORY) == str([SENTENCE])
    assert cells_with_the_text() == ["us"]


def test_a_user_moves():
    assert "1 moved, 0 failed" in run(f"{cells_command('eu')} move user_7 --to eu 2>&1")
    for cell in CELLS:
        assert run(f"{cells_command(cell)} find user_7") == "eu\n"
        assert call(cell, HISTORY) == str([SENTENCE])
    table = "eu (directory) eu 1 99 0 ok\nus us 0 100 0 ok"
    eventually(f"{cells_command('us')} status | tr --squeeze-repeats ' '", table)
    assert cells_with_the_text() == ["eu"]


def test_the_link_returns_after_a_data_pod_is_replaced():
    run("kubectl --namespace pilotfish-eu delete pod pilotfish-eu-data-0")
    eventually(in_game("us"), SENTENCE, printing(HISTORY))
    assert restart_counts() == {}
