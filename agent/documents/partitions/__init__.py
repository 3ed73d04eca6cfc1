"""Storage format 2: partitions with one owner and one change log each."""
