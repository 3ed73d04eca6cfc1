"""The HTTP server for local applications. Each service (state, objects) registers its routes on one listener."""
