"""Every cell of the fault table: no write is lost, repeated or invented, service returns, and an outage names its cause.

The bounds here are generous. `python -m loadtest.faults` measures the seconds.
"""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.faults.isolated import CELL_BOUND_S, PROGRAMS, run_isolated
from tests.harness.faults.table import CELLS
from tests.harness.net.namespace import own_network
from tests.harness.programs import require_program

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2 * CELL_BOUND_S)]
PARALLEL = min(os.cpu_count() or 1, 8)


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    """Cells mostly wait, so the selected ones all start here, several at a time."""
    for program in PROGRAMS:
        require_program(program)
    with own_network():  # skips without the right to make namespaces
        pass
    folder = tmp_path_factory.mktemp("faults")
    selected = [item.callspec.params["name"] for item in request.session.items if item.path == request.path]
    pool = ThreadPoolExecutor(PARALLEL)
    yield {name: pool.submit(run_isolated, CELLS[name], folder) for name in selected}
    pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize("name", [name for name, cell in CELLS.items() if not cell.beside_release])
def test_fault(runs, name):
    measurement = runs[name].result()
    assert not measurement.problems, "\n".join(measurement.problems)
