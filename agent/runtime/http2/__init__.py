"""The HTTP/2 engine, imported on first use."""
