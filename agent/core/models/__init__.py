"""Learned models: their definitions, and the rules for shadow mode, takeover and fallback."""
