#!/bin/sh
# Run once by the image in a new database: allows replication.
set -eu
echo 'host replication all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
