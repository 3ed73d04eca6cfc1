#!/bin/sh
# Run once by the image in a new database: creates the application's table and allows replication.
set -eu
psql --username "$POSTGRES_USER" --dbname "$POSTGRES_DB" --command 'CREATE TABLE visits (name text PRIMARY KEY, count bigint NOT NULL)'
echo 'host replication all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
