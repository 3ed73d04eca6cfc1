from pilotfish.watch import *  # noqa: F403
