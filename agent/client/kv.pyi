from pilotfish.kv import *  # noqa: F403
