from pilotfish.sync import *  # noqa: F403
