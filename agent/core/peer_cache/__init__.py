"""Rules of the cache that agents share: key ownership, fill leases, purge watermarks and wire formats. No I/O."""
