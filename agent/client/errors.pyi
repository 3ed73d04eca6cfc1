from pilotfish.errors import *  # noqa: F403
