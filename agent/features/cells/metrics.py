"""Metrics of cells. Each replica's leader reports them for all cells."""

from typing import Final

from agent.framework.metrics import MetricDefinitions, MetricSource
from agent.roleplay.cells.responses import CellStatus

METRICS: Final[MetricDefinitions] = {}
CELLS: MetricSource[list[CellStatus]] = MetricSource(METRICS)

CELLS.gauge(
    "pilotfish_cell_users",
    "Users and other names that are at home in a cell. Absent while the cell does not respond",
    lambda cells: [(cell["name"], cell["users"]) for cell in cells if cell["users"] is not None],
    by="cell",
)
CELLS.gauge(
    "pilotfish_cell_capacity",
    "The number of users from which new ones go to another cell",
    lambda cells: [(cell["name"], cell["capacity"]) for cell in cells],
    by="cell",
)
