from pilotfish.codecs import *  # noqa: F403
