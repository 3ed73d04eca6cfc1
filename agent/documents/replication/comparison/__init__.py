"""Finds and repairs documents whose stored entries differ between replicas that have applied the same changes."""
