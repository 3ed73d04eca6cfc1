"""Types shared by all consensus cores: log entries, membership, inputs and effects."""
