"""The `pilotfish` command line: dispatch, API clients, terminal output and local demos."""
