from pilotfish.counters import *  # noqa: F403
