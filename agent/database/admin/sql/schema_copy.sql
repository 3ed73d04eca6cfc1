-- Describes the current schema as statements that create it on a new shard, without the partitions and Pilotfish's own objects.

CREATE OR REPLACE FUNCTION pilotfish.is_users_object(catalog oid, object oid) RETURNS boolean
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT object >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (catalog, object, 'e'))
$$;

-- An object of a kind that schema_statements cannot describe, or NULL.
CREATE OR REPLACE FUNCTION pilotfish.uncopyable_object() RETURNS text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_describe_object(tableoid, oid, 0) FROM (
        SELECT tableoid, oid FROM pg_operator
        UNION ALL SELECT tableoid, oid FROM pg_opfamily
        UNION ALL SELECT tableoid, oid FROM pg_opclass
        UNION ALL SELECT tableoid, oid FROM pg_cast
        UNION ALL SELECT tableoid, oid FROM pg_conversion
        UNION ALL SELECT tableoid, oid FROM pg_ts_config
        UNION ALL SELECT tableoid, oid FROM pg_ts_dict
        UNION ALL SELECT tableoid, oid FROM pg_ts_parser
        UNION ALL SELECT tableoid, oid FROM pg_ts_template
        UNION ALL SELECT tableoid, oid FROM pg_event_trigger
        UNION ALL SELECT tableoid, oid FROM pg_language
        UNION ALL SELECT tableoid, oid FROM pg_transform
        UNION ALL SELECT tableoid, oid FROM pg_am
        UNION ALL SELECT tableoid, oid FROM pg_foreign_data_wrapper
        UNION ALL SELECT tableoid, oid FROM pg_foreign_server WHERE srvname !~ '^pilotfish_'
        UNION ALL SELECT tableoid, oid FROM pg_rewrite WHERE rulename <> '_RETURN'
        UNION ALL SELECT tableoid, oid FROM pg_proc WHERE prokind = 'a' AND pilotfish.is_user_schema(pronamespace)
        UNION ALL SELECT tableoid, oid FROM pg_type WHERE (typtype = 'r' OR (typtype = 'b' AND typarray <> 0))
        UNION ALL SELECT tableoid, oid FROM pg_class WHERE reloftype <> 0 OR (NOT relispartition AND oid IN (SELECT inhrelid FROM pg_inherits))
    ) objects WHERE pilotfish.is_users_object(tableoid, oid) LIMIT 1
$$;

CREATE OR REPLACE FUNCTION pilotfish.grantee(oid) RETURNS text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE $1 WHEN 0 THEN 'PUBLIC' ELSE $1::regrole::text END
$$;

-- `object` is as in GRANT, such as "TABLE public.notes".
CREATE OR REPLACE FUNCTION pilotfish.grant_statements(object text, acl aclitem[], column_name name DEFAULT NULL) RETURNS text
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('GRANT %s %s ON %s TO %s %s;', privilege_type, '(' || quote_ident(column_name) || ')', object,
        pilotfish.grantee(grantee), CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END), ' ') FROM aclexplode(acl)
$$;

CREATE OR REPLACE FUNCTION pilotfish.ownership_statements(kind text, name text, owner oid, acl aclitem[]) RETURNS text
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat(format('; ALTER %s %s OWNER TO %s;', kind, name, owner::regrole),
        CASE WHEN acl IS NOT NULL THEN format('REVOKE ALL ON %s %s FROM PUBLIC;', kind, name) END,
        pilotfish.grant_statements(kind || ' ' || name, acl))
$$;

CREATE OR REPLACE FUNCTION pilotfish.collate_clause(own oid, type oid) RETURNS text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT ' COLLATE ' || own::regcollation FROM pg_type WHERE oid = type AND typcollation <> own
$$;

-- Without defaults and constraints, which may need functions that need the table.
CREATE OR REPLACE FUNCTION pilotfish.column_list(relation oid) RETURNS text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT '(' || coalesce(string_agg(concat(quote_ident(attname), ' ', format_type(atttypid, atttypmod),
        CASE attcompression WHEN 'p' THEN ' COMPRESSION pglz' WHEN 'l' THEN ' COMPRESSION lz4' END,
        pilotfish.collate_clause(attcollation, atttypid),
        ' GENERATED ALWAYS AS (' || pg_get_expr(adbin, adrelid) || CASE attgenerated WHEN 's' THEN ') STORED' WHEN 'v' THEN ') VIRTUAL' END
    ), ', ' ORDER BY attnum), '') || ')'
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped
$$;

CREATE OR REPLACE FUNCTION pilotfish.sequence_options(oid) RETURNS text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s', seqincrement, seqmin, seqmax, seqstart, seqcache,
        CASE WHEN seqcycle THEN 'CYCLE' END) FROM pg_sequence WHERE seqrelid = $1
$$;

-- The phases give an order that usually works. run_in_any_order retries what came too early.
CREATE OR REPLACE FUNCTION pilotfish.schema_statements(OUT phase int, OUT object oid, OUT statement text, OUT rest text) RETURNS SETOF record
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3
SET jit = off AS $$
    WITH schemas AS MATERIALIZED (SELECT oid FROM pg_namespace WHERE pilotfish.is_user_schema(oid)),
    relations AS MATERIALIZED (
        SELECT *, oid::regclass::text AS name FROM pg_class
        WHERE relkind IN ('r', 'p', 'v', 'm', 'S') AND relnamespace IN (TABLE schemas) AND pilotfish.is_users_object(tableoid, oid)),
    columns AS MATERIALIZED (
        SELECT a.*, name, relkind, relispartition FROM relations JOIN pg_attribute a ON attrelid = oid WHERE attnum > 0 AND NOT attisdropped),
    types AS MATERIALIZED (
        SELECT *, oid::regtype::text AS name FROM pg_type WHERE typnamespace IN (TABLE schemas) AND pilotfish.is_users_object(tableoid, oid)),
    owned_sequences AS MATERIALIZED (
        SELECT objid AS sequence, deptype, c.name, attname, attidentity FROM pg_depend JOIN pg_sequence ON seqrelid = objid
        JOIN columns c ON (attrelid, attnum) = (refobjid, refobjsubid) WHERE (classid, refclassid) = ('pg_class'::regclass, 'pg_class'::regclass))

    SELECT 1, oid, format('CREATE SCHEMA IF NOT EXISTS %I', nspname), pilotfish.ownership_statements('SCHEMA', quote_ident(nspname), nspowner, nspacl)
        FROM pg_namespace WHERE oid IN (TABLE schemas) AND pilotfish.is_users_object(tableoid, oid)
    UNION ALL SELECT 1, oid, concat('REVOKE ALL ON SCHEMA public FROM PUBLIC;', pilotfish.grant_statements('SCHEMA public', nspacl)), ''
        FROM pg_namespace WHERE nspname = 'public' AND oid < 16384
    UNION ALL SELECT 2, oid, format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %s VERSION %L', extname, extnamespace::regnamespace, extversion), ''
        FROM pg_extension WHERE extnamespace <> 'pilotfish'::regnamespace
    UNION ALL SELECT 3, oid, format('CREATE COLLATION %s (provider = %s, deterministic = %L, %s %s)', oid::regcollation,
            CASE collprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END, collisdeterministic::text,
            coalesce('locale = ' || quote_literal(colllocale), format('lc_collate = %L, lc_ctype = %L', collcollate, collctype)),
            ', rules = ' || quote_literal(collicurules)),
        pilotfish.ownership_statements('COLLATION', oid::regcollation::text, collowner, NULL)
        FROM pg_collation WHERE collnamespace IN (TABLE schemas) AND pilotfish.is_users_object(tableoid, oid)
    UNION ALL SELECT 4, t.oid, CASE typtype
            WHEN 'e' THEN format('CREATE TYPE %s AS ENUM (%s)', name,
                (SELECT string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid))
            WHEN 'c' THEN format('CREATE TYPE %s AS %s', name, pilotfish.column_list(typrelid))
            ELSE concat('CREATE DOMAIN ', name, ' AS ', format_type(typbasetype, typtypmod), pilotfish.collate_clause(typcollation, typbasetype),
                ' DEFAULT ' || pg_get_expr(typdefaultbin, 0), CASE WHEN typnotnull THEN ' NOT NULL' END) END,
        concat(pilotfish.ownership_statements('TYPE', name, typowner, typacl),
            (SELECT string_agg(format('ALTER DOMAIN %s ADD CONSTRAINT %I %s;', name, conname, pg_get_constraintdef(c.oid)), ' ')
                FROM pg_constraint c WHERE contypid = t.oid AND contype = 'c'))
        FROM types t WHERE typtype IN ('e', 'd') OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c')
    UNION ALL SELECT 5, oid, format('CREATE SEQUENCE %s AS %s %s', name, seqtypid::regtype, pilotfish.sequence_options(oid)),
        pilotfish.ownership_statements('SEQUENCE', name, relowner, relacl)
        FROM relations JOIN pg_sequence ON seqrelid = oid WHERE oid NOT IN (SELECT sequence FROM owned_sequences WHERE deptype = 'i')
    UNION ALL SELECT 6, oid, pg_get_functiondef(oid), pilotfish.ownership_statements('ROUTINE', oid::regprocedure::text, proowner, proacl)
        FROM pg_proc WHERE pronamespace IN (TABLE schemas) AND pilotfish.is_users_object(tableoid, oid)
    UNION ALL SELECT 7, oid, concat('CREATE ', CASE relpersistence WHEN 'u' THEN 'UNLOGGED' END, ' TABLE ', name, ' ',
            coalesce('PARTITION OF ' || inhparent::regclass || ' ' || pg_get_expr(relpartbound, oid), pilotfish.column_list(oid)),
            ' PARTITION BY ' || pg_get_partkeydef(oid), ' WITH (' || array_to_string(reloptions, ', ') || ')'),
        concat(pilotfish.ownership_statements('TABLE', name, relowner, relacl),
            CASE WHEN relrowsecurity THEN format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY;', name) END,
            CASE WHEN relforcerowsecurity THEN format('ALTER TABLE %s FORCE ROW LEVEL SECURITY;', name) END)
        FROM relations LEFT JOIN pg_inherits ON inhrelid = oid WHERE relkind IN ('r', 'p')
    -- PostgreSQL 18 has constraints for NOT NULL, with names.
    UNION ALL SELECT 8, attrelid, format('ALTER TABLE %s ALTER %I SET NOT NULL', name, attname), ''
        FROM columns WHERE attnotnull AND relkind IN ('r', 'p') AND current_setting('server_version_num')::int < 180000
    UNION ALL SELECT 8, attrelid, format('ALTER TABLE %s ALTER %I SET STORAGE %s', c.name, attname,
            CASE attstorage WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN' ELSE 'EXTENDED' END), ''
        FROM columns c JOIN pg_type t ON t.oid = atttypid WHERE attstorage <> typstorage AND relkind IN ('r', 'p')
    UNION ALL SELECT CASE contype WHEN 'n' THEN 8 WHEN 'f' THEN 11 ELSE 9 END, c.oid,
        format('ALTER TABLE %s ADD CONSTRAINT %I %s', name, conname, pg_get_constraintdef(c.oid)),
        format('; COMMENT ON CONSTRAINT %I ON %s IS %L', conname, name, obj_description(c.oid, 'pg_constraint'))
        FROM pg_constraint c JOIN relations r ON r.oid = conrelid WHERE contype <> 't' AND conparentid = 0 AND coninhcount = 0
    UNION ALL SELECT 10, sequence, CASE deptype WHEN 'a' THEN format('ALTER SEQUENCE %s OWNED BY %s.%I', sequence::regclass, o.name, attname)
            ELSE format('ALTER TABLE %s ALTER %I ADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s);', o.name, attname,
                CASE attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, sequence::regclass, pilotfish.sequence_options(sequence)) END,
        CASE deptype WHEN 'i' THEN pilotfish.grant_statements('SEQUENCE ' || r.name, relacl) END
        FROM owned_sequences o JOIN relations r ON r.oid = sequence
    UNION ALL SELECT 10, indexrelid, regexp_replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON '), ''
        FROM pg_index JOIN relations ON oid = indrelid WHERE indexrelid NOT IN (SELECT inhrelid FROM pg_inherits)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE (conrelid, conindid) = (indrelid, indexrelid) AND contype <> 'f')
    UNION ALL SELECT 12, oid, concat('CREATE ', CASE relkind WHEN 'm' THEN 'MATERIALIZED' END, ' VIEW ', name,
            ' WITH (' || array_to_string(reloptions, ', ') || ')', ' AS ', rtrim(pg_get_viewdef(oid), ';'),
            CASE relkind WHEN 'm' THEN ' WITH NO DATA' END),
        pilotfish.ownership_statements('TABLE', name, relowner, relacl) FROM relations WHERE relkind IN ('v', 'm')
    UNION ALL SELECT 13, d.oid, format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s', name, attname, pg_get_expr(adbin, adrelid)), ''
        FROM columns JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum) WHERE attgenerated = ''
    UNION ALL SELECT 13, attrelid, pilotfish.grant_statements('TABLE ' || name, attacl, attname), '' FROM columns WHERE cardinality(attacl) > 0
    UNION ALL SELECT 13, t.oid, pg_get_triggerdef(t.oid), '; ALTER TABLE ' || name || CASE tgenabled
            WHEN 'D' THEN ' DISABLE' WHEN 'R' THEN ' ENABLE REPLICA' WHEN 'A' THEN ' ENABLE ALWAYS' END || ' TRIGGER ' || quote_ident(tgname)
        FROM pg_trigger t JOIN relations r ON r.oid = tgrelid WHERE NOT tgisinternal AND tgparentid = 0 AND tgname !~ '^!pilotfish'
    UNION ALL SELECT 13, oid, format('CREATE POLICY %I ON %s AS %s FOR %s TO %s %s %s', policyname, name, permissive, cmd,
            pilotfish.quoted(roles::text[]), 'USING (' || qual || ')', 'WITH CHECK (' || with_check || ')'), ''
        FROM pg_policies JOIN relations ON name = format('%I.%I', schemaname, tablename)
    UNION ALL SELECT 13, oid, pg_get_statisticsobjdef(oid),
        pilotfish.ownership_statements('STATISTICS', format('%s.%I', stxnamespace::regnamespace, stxname), stxowner, NULL)
        FROM pg_statistic_ext WHERE stxnamespace IN (TABLE schemas) AND oid NOT IN (SELECT oid FROM pilotfish.read_guards())
$$;

-- These come last, because they would add to the grants of the objects above.
CREATE OR REPLACE FUNCTION pilotfish.default_privilege_statements() RETURNS SETOF text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat(CASE defaclnamespace WHEN 0 THEN format('%s REVOKE ALL ON %s FROM PUBLIC, %s;', alter_defaults, objects, defaclrole::regrole) END,
        (SELECT string_agg(alter_defaults || ' ' || pilotfish.grant_statements(objects, ARRAY[makeaclitem(grantee, grantor, privilege_type,
            is_grantable)]), ' ') FROM aclexplode(defaclacl)))
    FROM pg_default_acl,
        format('ALTER DEFAULT PRIVILEGES FOR ROLE %s %s', defaclrole::regrole, 'IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace) alter_defaults,
        LATERAL (SELECT CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS' WHEN 'T' THEN 'TYPES'
            WHEN 'n' THEN 'SCHEMAS' ELSE 'LARGE OBJECTS' END) kinds (objects)
$$;

-- Runs each statement once it can succeed.
CREATE OR REPLACE FUNCTION pilotfish.run_in_any_order(pending text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error SET check_function_bodies = off AS $$
DECLARE
    statement text;
    failed text[];
BEGIN
    WHILE pending <> '{}' LOOP
        failed := '{}';
        FOREACH statement IN ARRAY pending LOOP
            BEGIN
                EXECUTE statement;
            EXCEPTION WHEN syntax_error_or_access_rule_violation OR invalid_schema_name OR object_not_in_prerequisite_state THEN
                failed := failed || statement;
            END;
        END LOOP;
        IF failed = pending THEN
            EXECUTE failed[1];  -- raises its error
            failed := failed[2:];
        END IF;
        pending := failed;
    END LOOP;
END $$;
