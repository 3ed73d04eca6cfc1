"""Work that no request starts: heartbeats and leases, the choice and upgrade of the storage format, and backups."""
