from pilotfish.sync_objects import *  # noqa: F403
