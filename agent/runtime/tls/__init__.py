"""TLS over asyncio transports, mTLS between agents, and certificate reloading."""
