from pilotfish.portal import *  # noqa: F403
