"""The HTTP API for applications, to which other features add routes."""
