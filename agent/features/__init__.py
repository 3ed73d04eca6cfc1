"""Optional features, one package each, listed in `agent.app.registry`. CONTRIBUTING.md shows how to add one."""
