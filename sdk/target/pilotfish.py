"""Loads the agent's copy of the SDK after `pip install --target`, where Python reads no .pth file.

This is a data file of the agent's wheel: `--target` puts it beside the packages, and other installs keep it off the import path.
"""

import os
import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

_here = os.path.dirname(os.path.abspath(__file__))
_spec = PathFinder.find_spec(__name__, [os.path.join(_here, "pilotfish_bundled"), *(p for p in sys.path if os.path.abspath(p) != _here)])
if _spec is None or _spec.loader is None:
    raise ModuleNotFoundError("No module named 'pilotfish'", name=__name__)
sys.modules[__name__] = module_from_spec(_spec)
_spec.loader.exec_module(sys.modules[__name__])
