-- Routers of release 0.2 read across shards through postgres_fdw tables in the schema pilotfish_query. These functions keep those
-- current until `pilotfish database finish-upgrade` drops them.

CREATE OR REPLACE FUNCTION pilotfish.column_definitions(oid) RETURNS text[] STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT concat(quote_ident(attname), ' ', format_type(atttypid, atttypmod), ' COLLATE ' || nullif(attcollation, 0)::regcollation)
        FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
$$;

-- The roles that may read a whole table, apart from superusers.
CREATE OR REPLACE FUNCTION pilotfish.readers(oid) RETURNS text[] STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = $1 AND privilege_type = 'SELECT' AND grantee NOT IN (SELECT oid FROM pg_roles WHERE rolsuper) ORDER BY 1)
$$;

-- A read holds the foreign table while it waits for the real one, so DDL must lock them in that order too. No server sees that deadlock.
CREATE OR REPLACE FUNCTION pilotfish.lock_foreign_tables(names text[]) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.run_all(ARRAY(
        SELECT CASE copy.relkind WHEN 'p' THEN format('LOCK %s', copy.oid::regclass)
            ELSE format('ALTER TABLE %s OWNER TO %s', copy.oid::regclass, copy.relowner::regrole) END
        FROM pg_class copy JOIN pg_class source USING (relname)
        WHERE relname = ANY (names) AND (copy.relnamespace, source.relnamespace) = (to_regnamespace('pilotfish_query'), to_regnamespace('public'))
        AND pg_has_role(pilotfish.caller(), source.relowner, 'USAGE') ORDER BY relname))
$$;

-- It changes only the tables that differ from the schema or the map, because each has a foreign table per bucket to lock.
CREATE OR REPLACE FUNCTION pilotfish.update_foreign_tables() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET client_min_messages = warning SET jit = off AS $$
DECLARE
    map json := (SELECT document::json FROM pilotfish.map);
    buckets int := json_array_length(map -> 'owners');
    entry record;
    parent text;
    present text[];
BEGIN
    FOR entry IN
        SELECT relname, source.oid AS source, copy.oid AS copy, copy.relkind, source.key, source.stem,
            pilotfish.column_definitions(source.oid) AS columns
        FROM (SELECT c.oid, relname, key, stem FROM pg_class c LEFT JOIN pilotfish.distributed() ON relid = c.oid
            WHERE relnamespace = to_regnamespace('public') AND relkind IN ('r', 'p', 'v', 'm', 'f') AND key IS DISTINCT FROM ''
            AND NOT relrowsecurity) source  -- a foreign table logs in as the superuser, past any policy
        FULL JOIN (SELECT oid, relname, relkind FROM pg_class
            WHERE relnamespace = to_regnamespace('pilotfish_query') AND relkind IN ('p', 'f') AND NOT relispartition) copy USING (relname)
        WHERE to_regnamespace('pilotfish_query') IS NOT NULL ORDER BY source.oid NULLS FIRST
    LOOP
        parent := format('pilotfish_query.%I', entry.relname);
        present := pilotfish.column_definitions(entry.copy);
        IF entry.copy IS NOT NULL AND (entry.source IS NULL OR (entry.relkind = 'p') <> (entry.key IS NOT NULL)
            OR present <> entry.columns[:cardinality(present)] OR NOT pilotfish.readers(entry.copy) <@ pilotfish.readers(entry.source)
            OR EXISTS (SELECT FROM pg_attribute copy JOIN pg_attribute source USING (attname)
                WHERE (copy.attrelid, source.attrelid) = (entry.copy, entry.source) AND copy.attnotnull > source.attnotnull)) THEN
            EXECUTE format('DROP %s TABLE %s', CASE entry.relkind WHEN 'f' THEN 'FOREIGN' END, parent);
        END IF;
        CONTINUE WHEN entry.source IS NULL;
        IF to_regclass(parent) IS NOT NULL THEN
            PERFORM pilotfish.run_all(ARRAY(SELECT format('ALTER TABLE %s ADD %s', parent, unnest(entry.columns[cardinality(present) + 1:]))));
        ELSIF entry.key IS NULL THEN
            EXECUTE format('CREATE FOREIGN TABLE %s (%s) SERVER %I OPTIONS (schema_name ''public'')',
                parent, array_to_string(entry.columns, ', '), 'pilotfish_' || (map ->> 'home'));
        ELSE
            EXECUTE format('CREATE TABLE %s (%s) PARTITION BY HASH (%I)', parent, array_to_string(entry.columns, ', '), entry.key);
        END IF;
        PERFORM pilotfish.run_all(ARRAY(
            SELECT format('DROP FOREIGN TABLE IF EXISTS %1$s; CREATE FOREIGN TABLE %1$s PARTITION OF %2$s '
                'FOR VALUES WITH (MODULUS %3$s, REMAINDER %4$s) SERVER %5$I OPTIONS (schema_name ''pilotfish_data'')',
                name, parent, buckets, number - 1, 'pilotfish_' || shard)
            FROM json_array_elements_text(map -> 'owners') WITH ORDINALITY owners (shard, number),
                format('pilotfish_query.%I', entry.stem || '$' || number - 1) name
            WHERE entry.key IS NOT NULL AND NOT EXISTS (SELECT FROM pg_foreign_table JOIN pg_foreign_server s ON s.oid = ftserver
                WHERE ftrelid = to_regclass(name) AND srvname = 'pilotfish_' || shard)));
        PERFORM pilotfish.run_all(ARRAY(
            SELECT format('GRANT SELECT ON %s TO %s', relid::regclass, array_to_string(readers, ', '))
            FROM pilotfish.readers(entry.source) readers,
                (SELECT parent::regclass::oid UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = parent::regclass) tables (relid)
            WHERE readers <> '{}' AND NOT readers <@ pilotfish.readers(relid)));
    END LOOP;
END $$;
