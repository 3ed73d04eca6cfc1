"""Records who owns each name, by the rule in `directory.tenancy`, and keeps private names with their owners."""
