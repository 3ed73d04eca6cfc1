"""Changes the schema and placement of a sharded database. This code blocks, so it runs in the CLI or a thread."""
