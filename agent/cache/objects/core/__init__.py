"""Data structures and rules of the object cache, without I/O, clocks or randomness."""
