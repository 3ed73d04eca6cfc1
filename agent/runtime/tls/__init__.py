"""TLS for proxied connections."""
