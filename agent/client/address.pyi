from pilotfish.address import *  # noqa: F403
