"""Seeded scenarios that compare each part of the native module with its Python equivalent."""
