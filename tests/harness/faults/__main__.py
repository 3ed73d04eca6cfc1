"""``python -m tests.harness.faults CELL FOLDER``: run one cell in the namespaces that `isolated.run_isolated` has made."""

import json
import sys
from dataclasses import asdict
from pathlib import Path

from tests.harness.faults.isolated import RESULT_FILE
from tests.harness.faults.run import run
from tests.harness.faults.table import CELLS
from tests.harness.net import namespace

name, folder = sys.argv[1], Path(sys.argv[2])
namespace.run("ip", "link", "set", "lo", "up")
measurement = run(CELLS[name], folder)
(folder / RESULT_FILE).write_text(json.dumps(asdict(measurement)))
