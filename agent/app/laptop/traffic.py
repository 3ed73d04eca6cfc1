"""Compatibility entry point; see `agent.cli.local.traffic`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("agent.cli.local.traffic", run_name="__main__")
