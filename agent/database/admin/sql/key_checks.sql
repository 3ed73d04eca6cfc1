-- A function that stays within the key in one argument is right only on that key's shard. A router cannot see every call, such as a
-- recursive one or one behind an operator, and cached plans pass the guards. So the function itself starts with a check of its key.

CREATE OR REPLACE FUNCTION pilotfish.require_bucket(bucket bigint) RETURNS boolean
STABLE STRICT PARALLEL SAFE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    stack text;
BEGIN
    IF (SELECT bucket = ANY (buckets) FROM pilotfish.map) THEN
        RETURN true;
    END IF;
    -- During a move, a client's own statement may call the function for a row of the other copy, before it discards that row.
    GET DIAGNOSTICS stack = PG_CONTEXT;
    IF split_part(stack, E'\n', 3) !~ '^[^"$]*SQL' AND (SELECT document::json ->> 'step' <> '' FROM pilotfish.map) THEN
        RETURN true;
    END IF;
    RAISE 'a function that uses sharded tables was called with a shard key of another shard'
        USING ERRCODE = '0A000', HINT = 'Call it by name from the application, once for each key.';
END $$;

-- The text that starts the body. The hash is that of agent/database/sql/hashing.py.
CREATE OR REPLACE FUNCTION pilotfish.key_check(language name, family text, argument int) RETURNS text
STABLE STRICT LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $body$
    SELECT format('%s pilotfish.require_bucket(((pg_catalog.%s($%s, 0x7A5B22367996DCFD) & %4$s) + 0x15E5A8E3) & %4$s); ',
        CASE language WHEN 'sql' THEN 'SELECT' ELSE 'DECLARE pilotfish_key boolean :=' END,
        CASE family WHEN 'integer' THEN 'hashint8extended' WHEN 'text' THEN 'hashtextextended' ELSE 'uuid_hash_extended' END,
        argument + 1, json_array_length(document::json -> 'owners') - 1)
    FROM pilotfish.map
$body$;

CREATE OR REPLACE FUNCTION pilotfish.without_key_check(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$
    SELECT pg_catalog.regexp_replace($1, '(SELECT|DECLARE pilotfish_key boolean :=) pilotfish\.require_bucket\([^;]*;\n? ', '')
$$;

-- A body in BEGIN ATOMIC or RETURN form, as PostgreSQL prints it, with this check or with none.
CREATE OR REPLACE FUNCTION pilotfish.with_atomic_check(body text, key_check text) RETURNS text IMMUTABLE LANGUAGE sql AS $$
    SELECT CASE WHEN key_check IS NULL THEN pilotfish.without_key_check(body)
        WHEN body LIKE '%pilotfish.require\_bucket%' THEN body
        WHEN body LIKE 'RETURN%' THEN 'BEGIN ATOMIC ' || key_check || body || '; END'
        ELSE 'BEGIN ATOMIC ' || key_check || pg_catalog.substr(body, pg_catalog.length('BEGIN ATOMIC ')) END
$$;

-- Gives the check to the keyed routines, and takes it from all others.
CREATE OR REPLACE FUNCTION pilotfish.update_key_checks() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET check_function_bodies = off AS $$
    WITH routines AS MATERIALIZED (
        SELECT p.oid, source, prosqlbody IS NOT NULL AS is_atomic, pilotfish.without_key_check(source) AS body,
            pilotfish.key_check(lanname, family, argument) AS key_check
        FROM pg_proc p JOIN pg_language l ON l.oid = prolang LEFT JOIN pilotfish.keyed_routines ON name = proname,
            coalesce(pg_get_function_sqlbody(p.oid), prosrc) source
        WHERE p.oid >= 16384 AND lanname IN ('sql', 'plpgsql') AND (argument IS NOT NULL OR source LIKE '%pilotfish.require_bucket%')
        AND pilotfish.is_user_schema(pronamespace) AND pg_has_role(proowner, 'USAGE'))
    SELECT pilotfish.run_all(ARRAY(
        SELECT replace(pg_get_functiondef(oid), source, wanted)
        FROM routines, pilotfish.opening_of(body) opening, LATERAL (SELECT CASE
            WHEN is_atomic THEN pilotfish.with_atomic_check(source, key_check)
            ELSE concat(opening, key_check, substr(body, length(opening) + 1)) END) bodies (wanted)
        WHERE source <> wanted))
$$;
