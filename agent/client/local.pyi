from pilotfish.admin import *  # noqa: F403
