from pilotfish.sync_kv import *  # noqa: F403
