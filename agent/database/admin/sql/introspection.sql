-- Replace catalog functions in routed statements, so that tools see the definitions that the user wrote.

CREATE OR REPLACE FUNCTION pilotfish.without_key(definition text, lists int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
BEGIN
    FOR list IN 1 .. lists LOOP  -- each list of columns has lost its last one before the next is reached
        definition := pg_catalog.regexp_replace(definition,
            '^((?:(?:"[^"]*"|[^")])*\)){' || list - 1 || '}(?:"[^"]*"|[^")])*), (?:(?:"[^"]*")+|[^",)]+)\)', '\1)');
    END LOOP;
    RETURN definition;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.is_widened_index(oid) RETURNS boolean STABLE LANGUAGE sql AS $$
    SELECT $1 >= 16384 AND EXISTS (SELECT FROM pg_catalog.pg_index JOIN pg_catalog.pg_constraint c ON conrelid = indrelid
        WHERE indexrelid = $1 AND conindid = $1 AND contype = 'p' AND pilotfish.is_widened(c.oid))
$$;

CREATE OR REPLACE FUNCTION pilotfish.pg_get_constraintdef(oid, boolean DEFAULT false) RETURNS text STABLE STRICT LANGUAGE sql AS $$
    SELECT CASE WHEN pilotfish.is_widened($1) THEN pg_catalog.regexp_replace(
        pilotfish.without_key(definition, CASE WHEN definition LIKE 'FOREIGN%' THEN 2 ELSE 1 END),
        '(ON DELETE SET (NULL|DEFAULT)) \((?:"[^"]*"|[^")])*\)', '\1') ELSE definition END
    FROM pg_catalog.pg_get_constraintdef($1, $2) definition
$$;

CREATE OR REPLACE FUNCTION pilotfish.user_indexdef(index oid, definition text) RETURNS text STABLE STRICT LANGUAGE sql AS $$
    SELECT CASE WHEN index IN (SELECT indexrelid FROM pg_catalog.pg_index JOIN pilotfish.distributed() ON relid = indrelid)
        THEN pilotfish.without_key(pg_catalog.regexp_replace(definition, ' ON ONLY ', ' ON '), pilotfish.is_widened_index(index)::int)
        ELSE definition END
$$;

CREATE OR REPLACE FUNCTION pilotfish.pg_get_indexdef(oid) RETURNS text STABLE STRICT LANGUAGE sql AS $$
    SELECT pilotfish.user_indexdef($1, pg_catalog.pg_get_indexdef($1))
$$;

CREATE OR REPLACE FUNCTION pilotfish.pg_get_indexdef(oid, int, boolean) RETURNS text STABLE STRICT LANGUAGE sql AS $$
    SELECT CASE $2 WHEN 0 THEN pilotfish.user_indexdef($1, definition) ELSE definition END FROM pg_catalog.pg_get_indexdef($1, $2, $3) definition
$$;

-- Removes the entry of the shard key from a vector in pg_index.
CREATE OR REPLACE FUNCTION pilotfish.without_entry(INOUT vector anyelement, place int) IMMUTABLE LANGUAGE plpgsql AS $$
DECLARE
    entries text[] := pg_catalog.string_to_array(vector::text, ' ');
BEGIN
    vector := pg_catalog.array_to_string(entries[:place - 1] || entries[place + 1:], ' ');
END $$;

-- A row trigger fires on a partition, so TG_TABLE_NAME and its like would name that. These declarations hide them with the table's values.
-- They take no line of their own, so errors keep their line numbers. PL/pgSQL lets the function's own DECLARE follow.
CREATE OR REPLACE FUNCTION pilotfish.prologue() RETURNS text IMMUTABLE LANGUAGE sql AS $body$
    SELECT 'DECLARE tg_relid pg_catalog.oid := CASE tg_table_schema WHEN ''pilotfish_data'' '
        'THEN pg_catalog.pg_partition_root(tg_relid)::pg_catalog.oid ELSE tg_relid END; '
        'tg_table_schema pg_catalog.name := (pg_catalog.pg_identify_object_as_address(1259, tg_relid, 0)).object_names[1]; '
        'tg_table_name pg_catalog.name := (pg_catalog.pg_identify_object_as_address(1259, tg_relid, 0)).object_names[2]; '
        'tg_relname pg_catalog.name := tg_table_name; '  -- 1259 is the OID of pg_class
$body$;

-- The comments, options and label that a body starts with. A prologue goes after them.
CREATE OR REPLACE FUNCTION pilotfish.opening_of(body text) RETURNS text IMMUTABLE LANGUAGE sql AS $$
    SELECT substring(body FROM '^(?:\s|--[^\n]*\n|/\*(?:[^*]|\*+[^*/])*\*+/|#\s*\w+\s+\w+|<<[^>]*>>)*')
$$;

-- Gives the prologue to the trigger functions of sharded tables that need it.
CREATE OR REPLACE FUNCTION pilotfish.add_prologues() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET check_function_bodies = off AS $body$
    SELECT pilotfish.run_all(ARRAY(
        SELECT replace(pg_get_functiondef(p.oid), prosrc, opening || pilotfish.prologue() || substr(prosrc, length(opening) + 1))
        FROM pg_proc p, pilotfish.opening_of(prosrc) opening
        WHERE p.oid IN (SELECT tgfoid FROM pg_trigger JOIN pilotfish.distributed() ON relid = tgrelid WHERE key <> '' AND tgtype & 1 = 1)
        AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'plpgsql') AND pg_has_role(proowner, 'USAGE')
        AND prosrc ~* '\mtg_(table_name|table_schema|relname|relid)\M' AND strpos(prosrc, pilotfish.prologue()) = 0
        AND substr(prosrc, length(opening) + 1) ~* '^(declare|begin)\M'))
$body$;

CREATE OR REPLACE FUNCTION pilotfish.without_prologue(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$
    SELECT pg_catalog.replace(pilotfish.without_key_check(pilotfish.without_setval_redirect($1)), pilotfish.prologue(), '')
$$;

CREATE OR REPLACE FUNCTION pilotfish.pg_get_functiondef(oid) RETURNS text STABLE STRICT LANGUAGE sql AS $$
    SELECT pilotfish.without_prologue(pg_catalog.pg_get_functiondef($1))
$$;

CREATE OR REPLACE FUNCTION pilotfish.pg_get_function_sqlbody(oid) RETURNS text STABLE STRICT LANGUAGE sql AS $$
    SELECT pilotfish.without_prologue(pg_catalog.pg_get_function_sqlbody($1))
$$;
