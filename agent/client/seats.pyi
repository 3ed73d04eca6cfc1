from pilotfish.locks import *  # noqa: F403
