"""A role-play web app that uses only the public SDK and aiohttp. Copy this folder and run `python -m roleplay` beside an agent."""
