"""The optional C module that moves the data path's bytes. Each of its parts has a Python equivalent, which runs without it."""

import os
from importlib import import_module
from typing import Any


def load() -> Any:
    """The module, or None if it was not built or `PILOTFISH_NATIVE` is ``0``."""
    if os.environ.get("PILOTFISH_NATIVE") == "0":
        return None
    try:
        return import_module("agent.native._native")
    except ImportError:
        return None
