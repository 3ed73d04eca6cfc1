"""Compatibility package for `python -m agent.app.laptop.traffic`; see `agent.cli.local`."""
