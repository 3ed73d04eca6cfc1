-- Makes PostgreSQL itself refuse the accesses that no router has routed: those from functions, triggers and DO blocks.
--
-- The planner evaluates the constant expressions in a table's extended statistics whenever it plans a read, UPDATE or DELETE of the
-- table, whichever role asks and even if it prunes every partition. So each guarded table has statistics on a call of pilotfish.guard,
-- which looks at the call stack. A statement trigger covers INSERT and TRUNCATE.
-- Away from the home shard, the unused copies of unsharded tables have guards too, and reference tables have one for TRUNCATE.

-- Has a row once the guards are on.
CREATE TABLE IF NOT EXISTS pilotfish.guards_enabled (enabled boolean PRIMARY KEY DEFAULT true);

-- The routines that a router has proven to stay within one shard key. `argument` counts from 0, and is NULL for a trigger.
CREATE TABLE IF NOT EXISTS pilotfish.keyed_routines (name text PRIMARY KEY, family text NOT NULL, argument int, parameter text);
GRANT SELECT ON pilotfish.keyed_routines TO PUBLIC;

CREATE OR REPLACE FUNCTION pilotfish.set_keyed_routines(routines json) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM pilotfish.keyed_routines;
    INSERT INTO pilotfish.keyed_routines SELECT key, value ->> 'family', (value ->> 'argument')::int, value ->> 'parameter'
        FROM json_each(routines);
    SELECT pilotfish.update_key_checks();
$$;

-- Whether a line of a call stack is one of PostgreSQL's own queries for foreign keys.
CREATE OR REPLACE FUNCTION pilotfish.is_foreign_key_query(frame text) RETURNS boolean IMMUTABLE LANGUAGE sql AS $$
    SELECT frame ~ '(FROM|UPDATE) (ONLY )?"(public|pilotfish_data)"\.".* OPERATOR\('
$$;

-- `kind` is 'sharded', 'reference', or 'unused' for the copy of an unsharded table. `callers` is a call stack, innermost first.
CREATE OR REPLACE FUNCTION pilotfish.check_access(kind text, table_name text, callers text) RETURNS void
STABLE LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    suspended text := current_setting('pilotfish.unguarded', true);
    innermost text := split_part(callers, E'\n', 1);
    outermost text := split_part(callers, E'\n', -1);
    -- The routine that has the statement. If the server's messages are not in English, it may be any of the callers.
    routine text := coalesce(substring(callers FROM '(?n)^(?:PL/\w+|SQL) function .*'), callers);
BEGIN
    IF suspended IN ('all', kind) THEN
        RETURN;
    END IF;
    -- With log_parameter_max_length_on_error, a client's own statement has a frame too, which quotes its parameters.
    IF innermost !~ '^[^"$]*SQL' THEN
        RETURN;
    END IF;
    IF pilotfish.is_foreign_key_query(innermost) THEN  -- the schema rules keep those within one shard
        RETURN;
    END IF;
    IF kind = 'sharded' AND EXISTS (SELECT FROM pilotfish.keyed_routines, concat('\m', name, '(\(|\s?["»«」])') frame
        WHERE routine ~ frame AND (argument IS NULL OR outermost ~ frame)) THEN
        RETURN;
    END IF;
    RAISE 'server-side code cannot use "%" here, because it would see only one shard', table_name USING ERRCODE = '0A000',
        HINT = CASE kind WHEN 'unused' THEN 'The table is only on the home shard. Call the function by name, or make it a reference table.'
            ELSE 'Run that statement from the application.' END;
END $$;

-- It is declared immutable so that the planner calls it.
CREATE OR REPLACE FUNCTION pilotfish.guard(kind text, table_name text) RETURNS boolean IMMUTABLE PARALLEL SAFE LANGUAGE plpgsql AS $$
DECLARE
    stack text;
    callers text;
BEGIN
    GET DIAGNOSTICS stack = PG_CONTEXT;
    callers := pg_catalog.substr(stack, pg_catalog.strpos(stack || E'\n', E'\n') + 1);
    IF callers LIKE '%SQL%' THEN  -- every language's frames say so, in every translation
        PERFORM pilotfish.check_access(kind, table_name, callers);
    END IF;
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.guard_write() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    stack text;
    callers text;
BEGIN
    GET DIAGNOSTICS stack = PG_CONTEXT;
    callers := pg_catalog.substr(stack, pg_catalog.strpos(stack || E'\n', E'\n') + 1);
    IF callers LIKE '%SQL%' THEN
        PERFORM pilotfish.check_access(TG_ARGV[0], TG_TABLE_NAME, callers);
    END IF;
    RETURN NULL;
END $$;

-- The statistics that call pilotfish.guard. CREATE TABLE ... LIKE copies them to other tables.
CREATE OR REPLACE FUNCTION pilotfish.read_guards() RETURNS SETOF pg_catalog.pg_statistic_ext
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.* FROM pg_statistic_ext s JOIN pg_depend ON (classid, objid) = (s.tableoid, s.oid)
    WHERE (refclassid, refobjid) = ('pg_proc'::regclass, 'pilotfish.guard'::regproc)
$$;

-- Gives each table the guards that it needs, and removes others. It locks only the tables that it changes.
CREATE OR REPLACE FUNCTION pilotfish.update_guards() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    has_unused_copies boolean := EXISTS (SELECT FROM pilotfish.tables WHERE key <> '') AND NOT pilotfish.is_home();
BEGIN
    PERFORM pilotfish.run_all(ARRAY(
        WITH guarded AS MATERIALIZED (
            SELECT c.oid, relname, kind, 'guard$' || md5(concat(c.oid, kind, relname)) AS statistics,
                convert_to(kind, 'UTF8') || '\x00'::bytea AS arguments
            FROM pg_class c LEFT JOIN pilotfish.distributed() ON relid = c.oid,
                LATERAL (SELECT CASE WHEN key IS NULL THEN 'unused' WHEN key = '' THEN 'reference' ELSE 'sharded' END) kinds (kind)
            WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND (key IS NOT NULL OR has_unused_copies)
            AND pilotfish.is_user_schema(relnamespace) AND pg_has_role(relowner, 'USAGE')
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e')))
        SELECT format('DROP STATISTICS %s.%I', stxnamespace::regnamespace, stxname) FROM pilotfish.read_guards()
            WHERE stxname NOT IN (SELECT statistics FROM guarded) AND pg_has_role(stxowner, 'USAGE')
            AND NOT pg_is_other_temp_schema(stxnamespace)
        UNION ALL SELECT format('CREATE STATISTICS pilotfish_data.%1$I ON (pilotfish.guard(%2$L, %3$L)) FROM %4$s; '
                'ALTER STATISTICS pilotfish_data.%1$I SET STATISTICS 0', statistics, kind, relname, oid::regclass)
            FROM guarded WHERE kind <> 'reference' AND statistics NOT IN (SELECT stxname FROM pg_statistic_ext)
        UNION ALL SELECT format('CREATE OR REPLACE TRIGGER "!pilotfish guard" BEFORE %s ON %s EXECUTE FUNCTION pilotfish.guard_write(%L)',
                CASE kind WHEN 'reference' THEN 'TRUNCATE' ELSE 'INSERT OR TRUNCATE' END, oid::regclass, kind)
            FROM guarded g WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname, tgargs) = (g.oid, '!pilotfish guard', arguments))
    )) WHERE EXISTS (TABLE pilotfish.guards_enabled);
END $$;

-- Changes whenever a definition does that must be equal on all shards: a distributed table's, its sequence's, or a function's.
CREATE OR REPLACE FUNCTION pilotfish.definitions_version() RETURNS text STABLE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[] := ARRAY(SELECT relid FROM pilotfish.distributed());
BEGIN
    RETURN md5(ARRAY(
        SELECT concat(oid, relowner, relacl, relrowsecurity, relforcerowsecurity) FROM pg_class WHERE oid = ANY (tables)
        UNION ALL SELECT pg_relation_filenode(s)::text FROM pilotfish.interleaved() s  -- RESTART gives it a new file
        UNION ALL SELECT xmin::text FROM pg_attribute WHERE attrelid = ANY (tables)
        UNION ALL SELECT xmin::text FROM pg_constraint WHERE conrelid = ANY (tables)
        UNION ALL SELECT xmin::text FROM pg_index WHERE indrelid = ANY (tables)
        UNION ALL SELECT xmin::text FROM pg_policy WHERE polrelid = ANY (tables)
        UNION ALL SELECT xmin::text FROM pg_trigger WHERE tgrelid = ANY (tables) AND NOT tgisinternal
        UNION ALL SELECT xmin::text FROM pg_proc WHERE oid >= 16384 AND pronamespace::regnamespace::text !~ '^pg_temp'
        ORDER BY 1)::text);
END $$;

-- The router calls these around a statement that runs generated SQL on the home shard.
CREATE OR REPLACE FUNCTION pilotfish.note_definitions() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DISCARD PLANS;  -- a keyed routine's cached plans would not meet the guards again
    PERFORM pg_catalog.set_config('pilotfish.definitions', pilotfish.definitions_version(), true);
END $$;

CREATE OR REPLACE FUNCTION pilotfish.check_definitions() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF pg_catalog.current_setting('pilotfish.definitions') <> pilotfish.definitions_version() THEN
        RAISE 'generated SQL would change a function, a distributed table or its sequence on only one shard'
            USING ERRCODE = '0A000', HINT = 'Send that DDL as a statement of its own. If another session has changed the schema, retry.';
    END IF;
END $$;

-- The routines with these names that a router may prove to stay within one key: they have no overloads, and only triggers refer to them.
CREATE OR REPLACE FUNCTION pilotfish.routine_sources(names json) RETURNS json STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(json_object_agg(proname, json_build_object(
        'body', pilotfish.without_key_check(coalesce(pg_get_function_sqlbody(p.oid), prosrc)),
        'parameters', ARRAY(SELECT json_build_array(coalesce(proargnames[number], ''), typname)
            FROM unnest(proargtypes::oid[]) WITH ORDINALITY given (type, number) JOIN pg_type t ON t.oid = type
            WHERE coalesce(proargmodes[:number] <@ '{i}', true) ORDER BY number),
        'is_trigger', prorettype = 'trigger'::regtype,
        'row_triggers_on', ARRAY(SELECT CASE WHEN tgtype & 1 = 1 AND relnamespace = to_regnamespace('public') THEN relname ELSE '' END
            FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgfoid = p.oid AND tgparentid = 0))), '{}')
    FROM pg_proc p WHERE proname IN (SELECT json_array_elements_text(names)) AND proname ~ '^\w+$' AND prokind IN ('f', 'p')
    AND prolang IN (SELECT oid FROM pg_language WHERE lanname IN ('sql', 'plpgsql'))
    AND NOT EXISTS (SELECT FROM pg_proc other WHERE other.proname = p.proname AND other.oid <> p.oid)
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = (p.tableoid, p.oid) AND classid <> 'pg_trigger'::regclass)
$$;
