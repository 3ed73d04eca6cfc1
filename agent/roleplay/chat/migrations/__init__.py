"""All that chat knows of the data that earlier releases have stored.

| Module | Job |
|---|---|
| `gate` | Holds chat's requests until every partition is migrated, and sweeps again only if old data may have arrived |
| `mover`, `parcels` | Move documents from the *first layout*, in which all lay in their persona's partition, to their users' partitions |
| `first_layout` | Records how far that has come, and recognizes what it leaves behind |
| `shared_memories` | Splits the document in which version 0.2 kept all of a persona's memories |
| `indexes` | Drops outdated search indexes, and restores lost markers |
| `extension`, `qdrant` | Extend chat's classes to the data that a migration leaves behind |
| `story_names` | Tells stories from older chats with such names |

A move copies entries with their stamps, and drops them at the source once the copy is durable. The target records which source entries it
has received, which makes a repeated or delayed copy harmless, and skips those that an erasure has overtaken. A kill at any point therefore
loses nothing. One replica moves, and the others receive its changes.
"""
