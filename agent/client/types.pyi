from pilotfish.types import *  # noqa: F403
