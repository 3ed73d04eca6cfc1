from pilotfish.aio import *  # noqa: F403
