from pilotfish.versions import *  # noqa: F403
