"""The coordinator's HTTP API, served by aiohttp on its own port. Each route declares its role and OpenAPI operation."""
