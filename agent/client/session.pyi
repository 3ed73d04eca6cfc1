from pilotfish.session import *  # noqa: F403
