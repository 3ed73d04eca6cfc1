"""Everything that knows what earlier releases have stored. The rest of the store runs one format.

| Module | Job |
|---|---|
| `migration` | Decides when a store of format 1 may be converted, and drives that. `Engine.open` calls it |
| `single_log` | Converts format 1, which 0.2 created, and later releases on PostgreSQL without `cluster` |
| `tombstones` | Finds the expired documents that 0.4 has deleted |
"""
