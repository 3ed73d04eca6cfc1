"""The names under which earlier releases exported `atomic_migration`."""

from agent.runtime.redis.manager import atomic_migration

BYTES_MAX = atomic_migration.BYTES_MAX
LOOK_S = atomic_migration.POLL_S
REFUSALS_MAX = atomic_migration.REFUSALS_MAX
RETRY_S = atomic_migration.RETRY_S
SLOTS_MAX = atomic_migration.SLOTS_MAX
Taker = atomic_migration.AtomicMigrator
