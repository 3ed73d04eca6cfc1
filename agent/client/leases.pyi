from pilotfish.leases import *  # noqa: F403
