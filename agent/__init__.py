"""Pilotfish: a sidecar that runs beside each application pod."""

import os
import sys

__version__ = "0.2.0"

# A .pth file normally adds the agent's copy of the SDK, but Python reads none after `pip install --target`.
_SDK = os.path.join(os.path.dirname(os.path.dirname(__file__)), "pilotfish_bundled")
if _SDK not in sys.path and os.path.isdir(_SDK):
    sys.path.append(_SDK)
