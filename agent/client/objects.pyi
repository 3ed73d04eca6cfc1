from pilotfish.objects import *  # noqa: F403
