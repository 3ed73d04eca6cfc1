"""Protocol logic and algorithms without I/O. Callers supply time and randomness."""
