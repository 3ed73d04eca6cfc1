-- Turns ordinary tables into sharded ones. Whatever could run a user's expression has the caller's privileges.

CREATE OR REPLACE FUNCTION pilotfish.register(table_name text, key text, stem text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owner regrole := (SELECT relowner FROM pg_class WHERE oid = format('public.%I', table_name)::regclass);
BEGIN
    IF NOT pg_has_role(pilotfish.caller(), owner, 'USAGE') THEN
        RAISE 'must be owner of table %', table_name USING ERRCODE = '42501';
    END IF;
    IF NOT (pg_has_role(owner, 'USAGE') AND pg_has_role(owner, 'SET')) THEN
        RAISE 'the administrator % cannot manage table %, which belongs to %', current_user, table_name, owner
            USING ERRCODE = '42501', HINT = format('Run GRANT %s TO %I.', owner, current_user);
    END IF;
    DELETE FROM pilotfish.tables WHERE name = table_name;
    INSERT INTO pilotfish.tables VALUES (table_name, key, stem);
    IF NOT has_schema_privilege(owner, 'pilotfish_data', 'CREATE') THEN
        EXECUTE format('GRANT USAGE, CREATE ON SCHEMA pilotfish_data TO %s', owner);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.quoted(text[]) RETURNS text IMMUTABLE LANGUAGE sql AS $$
    SELECT pg_catalog.string_agg(pg_catalog.quote_ident(name), ', ') FROM pg_catalog.unnest($1) name
$$;

CREATE OR REPLACE FUNCTION pilotfish.has_generating_default(relation oid, column_name text) RETURNS boolean
STABLE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_attribute WHERE (attrelid, attname) = (relation, column_name::name)
        AND pilotfish.default_of(relation, attnum) ~ '^\(?(\w+\.)?(nextval|gen_random_uuid|uuidv[47]|uuid_generate_v[14]\w*)\(');
END $$;

-- Each shard can enforce only constraints that include the shard key. A generated id is unique without that, so it may be widened, and so may any UUID.
-- ids.sql checks the values that applications supply for it.
CREATE OR REPLACE FUNCTION pilotfish.add_primary_key(relation regclass, name text, columns text[], options text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key text := (SELECT key FROM pilotfish.distributed() WHERE relid = relation);
    widens boolean := key <> ALL (columns);
    is_uuid boolean := EXISTS (SELECT FROM pg_attribute WHERE (attrelid, attname, atttypid) = (relation, columns[1]::name, 'uuid'::regtype));
BEGIN
    IF widens AND NOT (cardinality(columns) = 1 AND (is_uuid OR pilotfish.has_generating_default(relation, columns[1]))) THEN
        RAISE 'the primary key of % must include the shard key "%", or be one UUID or generated column', relation, key USING ERRCODE = '0A000',
            HINT = 'Add the shard key to it, or make it a serial, an identity or a UUID.';
    END IF;
    EXECUTE format('ALTER TABLE %s ADD %s PRIMARY KEY (%s) %s', relation, 'CONSTRAINT ' || quote_ident(nullif(name, '')),
        pilotfish.quoted(CASE WHEN widens THEN columns || key ELSE columns END), options);
    IF widens THEN
        EXECUTE format('COMMENT ON CONSTRAINT %I ON %s IS %L', (SELECT conname FROM pg_constraint WHERE (conrelid, contype) = (relation, 'p')),
            relation, 'pilotfish: ends with the shard key');
    END IF;
END $$;

-- A foreign key to a widened primary key is widened too, so both rows must have the same shard key.
CREATE OR REPLACE FUNCTION pilotfish.add_foreign_key(source regclass, name text, columns text[], target regclass, targets text[], options text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key text := (SELECT nullif(key, '') FROM pilotfish.distributed() WHERE relid = source);
    widened text[] := (SELECT pilotfish.column_names(target, conkey) FROM pg_constraint
        WHERE (conrelid, contype) = (target, 'p') AND pilotfish.is_widened(oid));
    widens boolean := widened IS NOT NULL AND targets IN ('{}', widened[:1]);
BEGIN
    IF name = '' THEN  -- as PostgreSQL would name it without the shard key
        SELECT candidate INTO name FROM pg_class, generate_series(0, 9999) number,
            concat(left(relname || '_' || array_to_string(columns, '_'), 54), '_fkey', nullif(number, 0)) candidate
        WHERE oid = source AND candidate NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = source) ORDER BY number LIMIT 1;
    END IF;
    IF widens AND (key IS NULL OR key = ANY (columns)) THEN
        RAISE 'foreign key % would span shards', name USING ERRCODE = '0A000',
            HINT = format('Give %s a column for the shard key of %s, and shard it by that column.', source, target);
    ELSIF widens THEN
        options := regexp_replace(options, '(ON DELETE SET (NULL|DEFAULT))(?! \()', '\1 (' || replace(pilotfish.quoted(columns), '\', '\\') || ')');
        columns := columns || key;
        targets := widened;
    END IF;
    EXECUTE format('ALTER TABLE %s ADD CONSTRAINT %I FOREIGN KEY (%s) REFERENCES %s %s %s',
        source, name, pilotfish.quoted(columns), target, '(' || pilotfish.quoted(targets) || ')', options);
    IF widens THEN
        EXECUTE format('COMMENT ON CONSTRAINT %I ON %s IS %L', name, source, 'pilotfish: ends with the shard key');
    END IF;
END $$;

-- Replaces a table with an empty partitioned one. The old one becomes pilotfish_data."table".
-- Returns two lists of statements that finish the job: the first drops the old table and adds the indexes, the second the foreign keys.
CREATE OR REPLACE FUNCTION pilotfish.replace_table(name text, key text, stem text, OUT finish text[], OUT link text[])
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    relation text := format('public.%I', name);
    retired text := format('pilotfish_data.%I', name);
    old pg_class := (SELECT c FROM pg_class c WHERE oid = relation::regclass);
    key_column pg_attribute := (SELECT a FROM pg_attribute a WHERE (attrelid, attname) = (old.oid, key::name));
    buckets int := (SELECT json_array_length(document::json -> 'owners') FROM pilotfish.map);
    problem text;
    statement text;
    bucket int;
    before text[];
    after text[];
BEGIN
    problem := CASE
        WHEN old.relkind <> 'r' OR old.relpersistence <> 'p' OR EXISTS (SELECT FROM pg_inherits WHERE old.oid IN (inhrelid, inhparent))
            THEN 'must be a plain table, without partitions or inheritance'
        WHEN key_column.attnum IS NULL THEN format('has no column %s', key)
        WHEN key_column.atttypid <> ALL ('{int2,int4,int8,text,varchar,uuid}'::regtype[]) THEN 'needs an integer, text or UUID shard key'
        WHEN (SELECT NOT collisdeterministic FROM pg_collation WHERE oid = key_column.attcollation)
            THEN 'needs a deterministic collation for its shard key'
        ELSE coalesce(
            (SELECT format('cannot enforce %s across shards, because it lacks the shard key %s', relname, key)
                FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indrelid = old.oid AND (indisunique OR indisexclusion)
                AND NOT indisprimary AND key_column.attnum <> ALL ((indkey::int2[])[:indnkeyatts - 1]) LIMIT 1),
            (SELECT format('is used by %s; drop that, and create it again afterwards', pg_describe_object(classid, objid, 0)) FROM pg_depend
                WHERE (refclassid, refobjid, classid) = ('pg_class'::regclass, old.oid, 'pg_rewrite'::regclass) LIMIT 1))
    END;
    IF problem IS NOT NULL THEN
        RAISE 'table % %', name, problem USING ERRCODE = '0A000',
            HINT = 'Change the table, or its entry in database.tables. `pilotfish database check` lists all obstacles.';
    END IF;

    finish := format('DROP TABLE %s', retired) || ARRAY(
        SELECT CASE contype WHEN 'p' THEN format('SELECT pilotfish.add_primary_key(%L, %L, %L, %L)', relation, conname,
                pilotfish.column_names(old.oid, conkey), substring(pg_get_constraintdef(oid) FROM '^PRIMARY KEY \((?:"[^"]*"|[^")])*\)(.*)'))
            ELSE format('ALTER TABLE %s ADD CONSTRAINT %I %s', relation, conname, pg_get_constraintdef(oid)) END
        FROM pg_constraint WHERE conrelid = old.oid AND contype IN ('p', 'u', 'x')
        UNION ALL SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = old.oid
            AND NOT EXISTS (SELECT FROM pg_constraint WHERE (conrelid, conindid) = (old.oid, indexrelid) AND contype <> 'f')
        UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = old.oid AND NOT tgisinternal
            AND tgname <> '!pilotfish guard'
        UNION ALL SELECT format('ALTER TABLE %s DISABLE TRIGGER %I', relation, tgname) FROM pg_trigger
            WHERE tgrelid = old.oid AND NOT tgisinternal AND tgenabled = 'D' AND tgname <> '!pilotfish guard'
        UNION ALL SELECT format('CREATE POLICY %I ON %s AS %s FOR %s TO %s %s %s', policyname, relation, permissive, cmd,
                pilotfish.quoted(roles::text[]), 'USING (' || qual || ')', 'WITH CHECK (' || with_check || ')')
            FROM pg_policies WHERE (schemaname, tablename) = ('public', old.relname)
        UNION ALL SELECT format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY', relation) WHERE old.relrowsecurity
        UNION ALL SELECT format('ALTER TABLE %s FORCE ROW LEVEL SECURITY', relation) WHERE old.relforcerowsecurity
        UNION ALL SELECT format('COMMENT ON TABLE %s IS %L', relation, obj_description(old.oid, 'pg_class'))
    );
    SELECT coalesce(array_agg(format('SELECT pilotfish.add_foreign_key(%L, %L, %L, %L, %L, %L)', conrelid::regclass, conname,
            pilotfish.column_names(conrelid, conkey), confrelid::regclass, pilotfish.column_names(confrelid, confkey),
            substring(pg_get_constraintdef(oid) FROM '^(?:(?:"[^"]*"|[^")])*\)){2}(.*)'))), '{}'),
        array_agg(format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname)) INTO link, before
    FROM pg_constraint WHERE contype = 'f' AND old.oid IN (conrelid, confrelid) AND conparentid = 0;
    link := link || ARRAY(  -- last, because the owner may need these rights until then
        SELECT format('REVOKE %s ON %s FROM %s', privilege_type, relation, old.relowner::regrole) FROM aclexplode(acldefault('r', old.relowner))
        WHERE NOT old.relacl @> makeaclitem(grantee, grantor, privilege_type, false));
    -- A serial column keeps its sequence. An identity column gets a new one, which continues the old.
    SELECT before || array_agg(format('ALTER SEQUENCE %s OWNED BY NONE', objid::regclass)) FILTER (WHERE deptype = 'a'),
        array_agg(CASE deptype WHEN 'a' THEN format('ALTER SEQUENCE %s OWNED BY %s.%I', objid::regclass, relation, attname)
            ELSE format('SELECT setval(pg_get_serial_sequence(%L, %L), %s)', relation, attname, pg_sequence_last_value(objid))
            END) FILTER (WHERE deptype = 'a' OR pg_sequence_last_value(objid) IS NOT NULL) INTO before, after
    FROM pg_depend JOIN pg_sequence ON seqrelid = objid JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
    WHERE (classid, refclassid, refobjid) = ('pg_class'::regclass, 'pg_class'::regclass, old.oid);
    after := after || ARRAY(
        SELECT format('GRANT %s %s ON %s TO %s %s', privilege_type, '(' || quote_ident(attname) || ')', relation,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
        FROM (SELECT NULL, old.relacl UNION ALL SELECT attname, attacl FROM pg_attribute WHERE attrelid = old.oid AND NOT attisdropped)
            lists (attname, acl), aclexplode(acl));

    PERFORM pilotfish.register(name, key, stem);
    FOREACH statement IN ARRAY coalesce(before, '{}') || ARRAY[
        format('ALTER TABLE %s SET SCHEMA pilotfish_data', relation),
        format('CREATE TABLE %s (LIKE %s INCLUDING ALL EXCLUDING INDEXES) PARTITION BY HASH (%I)', relation, retired, key),
        format('ALTER TABLE %s OWNER TO %s', relation, old.relowner::regrole)
    ] LOOP
        EXECUTE statement;
    END LOOP;
    FOR statement IN SELECT format('REVOKE ALL ON %s FROM %s', relation, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
        FROM pg_class, aclexplode(relacl) WHERE oid = relation::regclass AND grantee <> relowner  -- default privileges
        UNION ALL SELECT unnest(after) LOOP
        EXECUTE statement;
    END LOOP;
    FOREACH bucket IN ARRAY (SELECT m.buckets FROM pilotfish.map m) LOOP
        EXECUTE format('CREATE TABLE pilotfish_data.%I PARTITION OF %s FOR VALUES WITH (MODULUS %s, REMAINDER %s)',
            stem || '$' || bucket, relation, buckets, bucket);
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.run_all(statements text[]) RETURNS void LANGUAGE plpgsql SET client_min_messages = warning AS $$
DECLARE
    statement text;
BEGIN
    FOREACH statement IN ARRAY statements LOOP
        EXECUTE statement;
    END LOOP;
END $$;

-- Shards empty tables, given as [name, key, stem, floors of its sequences].
CREATE OR REPLACE FUNCTION pilotfish.shard_tables(tables json) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    entry json;
    rest record;
    finish text[] := '{}';
    link text[] := '{}';
BEGIN
    FOR entry IN SELECT pg_catalog.json_array_elements(tables) LOOP
        rest := pilotfish.replace_table(entry ->> 0, entry ->> 1, entry ->> 2);
        PERFORM pilotfish.interleave_table(entry ->> 0, entry -> 3);
        finish := finish || rest.finish;
        link := link || rest.link;
    END LOOP;
    PERFORM pilotfish.run_all(finish || link);
END $$;

CREATE OR REPLACE FUNCTION pilotfish.reject_key_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'cannot update the shard key "%"', TG_ARGV[0]
        USING ERRCODE = '0A000', HINT = 'Insert the row with its new key, then delete the old row.';
END $$;

-- Brings partitions and internal triggers in line with their tables. It locks only what it changes.
CREATE OR REPLACE FUNCTION pilotfish.settle(only_table text DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    DELETE FROM pilotfish.tables WHERE name NOT IN (SELECT name FROM pilotfish.distributed());
    PERFORM pilotfish.run_all(ARRAY(
        WITH distributed AS MATERIALIZED (SELECT * FROM pilotfish.distributed() WHERE name = only_table IS NOT FALSE),
        partitions AS MATERIALIZED (
            SELECT c.oid, c.relname, c.relowner, c.relreplident, c.relacl, owner, stem || substring(c.relname FROM '\$\d+$') AS wanted_name,
                EXISTS (SELECT FROM pg_index WHERE indrelid = relid AND indisprimary AND indimmediate) AS identified
            FROM distributed JOIN pg_inherits ON inhparent = relid JOIN pg_class c ON c.oid = inhrelid)
        SELECT format('GRANT USAGE, CREATE ON SCHEMA pilotfish_data TO %s', owner::regrole) FROM distributed
            WHERE NOT has_schema_privilege(owner, 'pilotfish_data', 'CREATE')
        UNION ALL SELECT format('ALTER TABLE %s OWNER TO %s', oid::regclass, owner::regrole) FROM partitions WHERE relowner <> owner
        -- Default privileges would give direct access, past the table's own grants and policies.
        UNION ALL SELECT DISTINCT format('REVOKE ALL ON %s FROM %s', oid::regclass, CASE grantee WHEN 0 THEN 'PUBLIC'
            ELSE grantee::regrole::text END) FROM partitions, aclexplode(relacl) WHERE grantee NOT IN (relowner, owner)
        -- A move replicates updates and deletes by the primary key, or else by the whole row.
        UNION ALL SELECT format('ALTER TABLE %s REPLICA IDENTITY %s', oid::regclass, CASE WHEN identified THEN 'DEFAULT' ELSE 'FULL' END)
            FROM partitions WHERE identified = (relreplident = 'f')
        -- The router derives the user's name for a constraint from the name in an error.
        UNION ALL SELECT format('ALTER INDEX %s RENAME TO %I', own.oid::regclass, wanted)
            FROM partitions p JOIN pg_index ON indrelid = p.oid JOIN pg_class own ON own.oid = indexrelid
            JOIN pg_inherits ON inhrelid = own.oid JOIN pg_class parent ON parent.oid = inhparent,
            concat(CASE WHEN octet_length(parent.relname) > 56 THEN left(encode(sha256(convert_to(parent.relname, 'UTF8')), 'hex'), 32)
                ELSE parent.relname END, substring(p.relname FROM '\$\d+$')) wanted WHERE own.relname <> wanted
        UNION ALL SELECT format('ALTER TABLE %s RENAME TO %I', oid::regclass, wanted_name) FROM partitions WHERE relname <> wanted_name
        UNION ALL SELECT CASE key
                WHEN '' THEN format('CREATE TRIGGER "!pilotfish" AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW '
                    'EXECUTE FUNCTION pilotfish.capture_change()', relid::regclass)
                ELSE format('CREATE TRIGGER "!pilotfish" BEFORE UPDATE OF %1$I ON %2$s FOR EACH ROW '
                    'WHEN (old.%1$I IS DISTINCT FROM new.%1$I) EXECUTE FUNCTION pilotfish.reject_key_change(%1$L)', key, relid::regclass)
            END FROM distributed WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname) = (relid, '!pilotfish'))
        UNION ALL SELECT format('ALTER TABLE %s ENABLE ALWAYS TRIGGER "!pilotfish"', relid::regclass) FROM distributed
            WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname, tgenabled) = (relid, '!pilotfish', 'A'))
        UNION ALL SELECT format('CREATE OR REPLACE TRIGGER %1$I AFTER %2$s ON %3$s FOR EACH ROW '
                'WHEN (pilotfish.number_change(%4$s.tableoid, %4$s.ctid, %4$L)) '
                'EXECUTE FUNCTION pilotfish.capture_change(); ALTER TABLE %3$s ENABLE ALWAYS TRIGGER %1$I', trigger, events, relid::regclass, side)
            FROM distributed, (VALUES ('new', 'INSERT'), ('old', 'UPDATE OR DELETE')) kinds (side, events), concat('!pilotfish ', side) trigger
            WHERE key = '' AND NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname, tgenabled) = (relid, trigger::name, 'A'))
            AND EXISTS (TABLE pilotfish.guards_enabled)
        -- A reference table's triggers run on the home shard, and the others receive the result.
        UNION ALL SELECT format('ALTER TABLE %s DISABLE TRIGGER %I', relid::regclass, tgname)
            FROM distributed JOIN pg_trigger ON tgrelid = relid
            WHERE key = '' AND NOT tgisinternal AND tgname !~ '^!pilotfish' AND tgenabled <> 'D' AND NOT pilotfish.is_home()
    ));
    IF only_table IS NULL THEN
        PERFORM pilotfish.check_sequences();
        PERFORM pilotfish.redirect_setval();
        PERFORM pilotfish.add_prologues();
        PERFORM pilotfish.update_key_checks();
        PERFORM pilotfish.update_id_triggers();
        PERFORM pilotfish.update_guards();
        PERFORM pilotfish.update_owner_functions();
    END IF;
END $$;
