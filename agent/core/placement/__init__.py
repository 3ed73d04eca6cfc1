"""Hash slots, and the tables and rings that assign them, for sharded services and the database router."""
