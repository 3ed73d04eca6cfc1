from pilotfish.transport import *  # noqa: F403
