"""A role-play web app that uses only the Pilotfish SDK and aiohttp. See the README beside this package."""
