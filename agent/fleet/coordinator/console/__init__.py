"""The coordinator's web console and its fleet overview."""
