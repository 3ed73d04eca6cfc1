"""Generators of the SDK code that derives from other sources. `make docs` runs them."""
