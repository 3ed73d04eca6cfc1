"""Compatibility entry point; see `agent.cli.main`."""

import sys

from agent.cli.main import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
