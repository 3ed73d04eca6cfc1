"""Compatibility entry point; see `agent.cli.demo_app`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("agent.cli.demo_app", run_name="__main__")
