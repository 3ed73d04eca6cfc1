"""Export and erasure of a subject's data."""
