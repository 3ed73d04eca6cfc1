"""The topics that every agent follows."""

from typing import Final

WAKING: Final = "waking"
"""Maps each service that is scaled to zero, or starting from there, to the seconds for which callers hold its requests."""
DISCOVERED_SHIFTS: Final = "discovered-shifts"
"""Maps discovered Services to their `Shift`. An agent may know more of those than it can follow topics."""
