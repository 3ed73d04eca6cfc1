#!/bin/sh
# Clones the primary (PGHOST, PGUSER, PGPASSWORD), then runs as a streaming replica.
set -eu
while [ ! -e "$PGDATA/standby.signal" ]; do
  rm -rf "$PGDATA"
  pg_basebackup --pgdata "$PGDATA" --write-recovery-conf --wal-method stream --checkpoint fast || sleep 1
done
exec postgres -D "$PGDATA" -c listen_addresses='*' "$@"
