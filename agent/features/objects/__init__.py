"""The object cache."""
