"""``python -m agent`` is the ``pilotfish`` command."""

import sys

from agent.cli.main import main

sys.exit(main())
