"""Logic without I/O that several subsystems share. Callers supply time and randomness."""
