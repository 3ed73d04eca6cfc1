from pilotfish.ownership import *  # noqa: F403
