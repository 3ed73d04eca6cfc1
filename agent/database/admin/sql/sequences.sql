-- Sequences of sharded tables are interleaved: shard number n draws values that are n modulo 64.

CREATE OR REPLACE FUNCTION pilotfish.shard_number() RETURNS int STABLE LANGUAGE sql AS $$
    SELECT (document::json -> 'shards' -> shard ->> 'number')::int FROM pilotfish.map
$$;

-- This shard's first value from `floor` on.
CREATE OR REPLACE FUNCTION pilotfish.own_value(floor bigint) RETURNS bigint STABLE LANGUAGE sql AS $$
    SELECT floor + ((pilotfish.shard_number() - floor) % 64 + 64) % 64
$$;

CREATE OR REPLACE FUNCTION pilotfish.sequence_owner(oid) RETURNS oid STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT refobjid FROM pg_depend WHERE (classid, objid, refclassid) = ('pg_class'::regclass, $1, 'pg_class'::regclass) AND deptype IN ('a', 'i')
$$;

-- The sequences that a table owns, and the ownerless ones that its defaults use.
CREATE OR REPLACE FUNCTION pilotfish.sequences_of(oid) RETURNS SETOF regclass STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid
    WHERE (classid, refclassid, refobjid) = ('pg_class'::regclass, 'pg_class'::regclass, $1) AND deptype IN ('a', 'i')
    UNION SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON (classid, objid, refclassid) = (d.tableoid, d.oid, 'pg_class'::regclass)
    JOIN pg_sequence ON seqrelid = refobjid WHERE adrelid = $1 AND pilotfish.sequence_owner(refobjid) IS NULL
$$;

-- An ownerless sequence is interleaved too if a log entry without a role created it.
CREATE OR REPLACE FUNCTION pilotfish.interleaved() RETURNS SETOF regclass
STABLE LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s FROM pilotfish.distributed(), pilotfish.sequences_of(relid) s WHERE key <> ''
    UNION SELECT seqrelid FROM pg_sequence WHERE seqincrement = 64 AND seqstart % 64 = pilotfish.shard_number() % 64
        AND seqstart > 0 AND pilotfish.sequence_owner(seqrelid) IS NULL
        AND EXISTS (SELECT FROM pilotfish.migrations WHERE document NOT LIKE '%"role"%' AND document ~* 'create sequence')
$$;

CREATE OR REPLACE FUNCTION pilotfish.last_value(sequence regclass, OUT value bigint) LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE pg_catalog.format('SELECT last_value - (NOT is_called)::int FROM %s', sequence) INTO value;
END $$;

-- The highest values that a table's sequences have given out, by sequence name; with NULL, those of all interleaved sequences.
CREATE OR REPLACE FUNCTION pilotfish.floors(table_name text) RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(json_object_agg(s, pilotfish.last_value(s)), '{}') FROM (
        SELECT pilotfish.sequences_of(('public.' || quote_ident(table_name))::regclass)
        UNION SELECT pilotfish.interleaved() WHERE table_name IS NULL) found (s)
$$;

CREATE OR REPLACE FUNCTION pilotfish.interleave(sequence regclass, floor bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT seqincrement NOT IN (1, 64) OR seqcache > 1 FROM pg_catalog.pg_sequence WHERE seqrelid = sequence) THEN
        RAISE 'sequence % would repeat or reorder ids across shards', sequence
            USING ERRCODE = '0A000', HINT = 'The sequences of a sharded table need INCREMENT 1 and CACHE 1.';
    END IF;
    EXECUTE pg_catalog.format('ALTER SEQUENCE %s INCREMENT 64 NO CYCLE START %s RESTART %s', sequence,
        pilotfish.own_value((SELECT seqstart FROM pg_catalog.pg_sequence WHERE seqrelid = sequence)), pilotfish.own_value(floor + 1));
END $$;

CREATE OR REPLACE FUNCTION pilotfish.interleave_table(name text, floors json) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.interleave(s, greatest((floors ->> s::text)::bigint, pilotfish.last_value(s),
        CASE WHEN floors ->> s::text IS NULL THEN (SELECT max(value::bigint) FROM json_each_text(floors)) END))
    FROM pilotfish.sequences_of(format('public.%I', name)::regclass) s
$$;

-- The relations that this transaction has created, altered or truncated.
CREATE OR REPLACE FUNCTION pilotfish.altered_relations() RETURNS SETOF oid LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode IN ('ShareRowExclusiveLock', 'AccessExclusiveLock')
$$;

-- Interleaves the sequences that a schema change restarted or gave to sharded tables, and refuses those that would repeat ids.
CREATE OR REPLACE FUNCTION pilotfish.check_sequences() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    found record;
    value bigint;
    used boolean;
BEGIN
    FOR found IN SELECT s, seqincrement, seqstart FROM pilotfish.interleaved() s JOIN pg_sequence ON seqrelid = s LOOP
        EXECUTE format('SELECT last_value, is_called FROM %s', found.s) INTO value, used;
        IF NOT used AND found.seqincrement = 1 THEN
            PERFORM pilotfish.interleave(found.s, value - 1);
        ELSIF NOT used AND value <> pilotfish.own_value(value) AND found.s IN (SELECT pilotfish.altered_relations()) THEN
            PERFORM pilotfish.interleave(found.s, value - 1);
        ELSIF found.seqincrement <> 64 OR value <> pilotfish.own_value(value) THEN
            RAISE 'sequence % would repeat ids across shards', found.s USING ERRCODE = '0A000',
                HINT = 'Keep the increment, and add serial columns before the table has rows.';
        END IF;
        IF (SELECT seqstart <> pilotfish.own_value(seqstart) FROM pg_sequence WHERE seqrelid = found.s) THEN  -- TRUNCATE goes back to it
            EXECUTE format('ALTER SEQUENCE %s START %s', found.s, pilotfish.own_value(found.seqstart));
        END IF;
    END LOOP;
END $$;

-- Makes the next value exceed `floor`. setval could undo a concurrent nextval, so it only bridges gaps that nextval cannot overtake.
CREATE OR REPLACE FUNCTION pilotfish.advance(sequence regclass, floor bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    gap bigint := floor - pilotfish.last_value(sequence);
BEGIN
    IF gap > 64 * 1000000 THEN
        PERFORM pg_catalog.pg_advisory_xact_lock(1885957222, 5);
        IF floor - pilotfish.last_value(sequence) > 64 * 1000000 THEN
            PERFORM pg_catalog.setval(sequence, pilotfish.own_value(floor));
        END IF;
    END IF;
    IF gap > 0 THEN
        WHILE pg_catalog.nextval(sequence) + 64 <= floor LOOP END LOOP;
    END IF;
END $$;

-- Advances a table's sequences past `floors`, and returns their own.
CREATE OR REPLACE FUNCTION pilotfish.align_sequences(table_name text, floors json) RETURNS json
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation regclass := format('public.%I', table_name);
BEGIN
    IF NOT has_any_column_privilege(pilotfish.caller(), relation, 'INSERT') THEN
        RAISE 'permission denied for table %', table_name USING ERRCODE = '42501';
    END IF;
    PERFORM pilotfish.advance(s, (floors ->> s::text)::bigint) FROM pilotfish.sequences_of(relation) s;
    RETURN pilotfish.floors(table_name);
END $$;

-- The sequences that generate the ids of widened primary keys, which no index keeps unique across shard keys.
CREATE OR REPLACE FUNCTION pilotfish.widened_sequences(OUT sequence regclass, OUT relid oid, OUT id text, OUT is_bare boolean)
RETURNS SETOF record STABLE LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT s, w.relid, w.id, w.type IN ('smallint', 'integer', 'bigint', 'numeric') AND expression ~ '^nextval\([^()]*\)$'
    FROM pilotfish.widened_keys() w JOIN pg_attribute ON (attrelid, attname) = (w.relid, w.id::name),
        pilotfish.default_of(w.relid, attnum) expression, pilotfish.interleaved() s
    WHERE strpos(expression, format('nextval(%L', s)) > 0
$$;

-- By sequence name, this shard's highest widened id, where this transaction has altered the sequence or its table.
-- Those locks have waited for the transactions that drew ids.
CREATE OR REPLACE FUNCTION pilotfish.highest_ids() RETURNS json
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    suspended text := current_setting('pilotfish.unguarded', true);
    altered oid[] := ARRAY(SELECT pilotfish.altered_relations());
    found record;
    highest bigint;
    floors jsonb := '{}';
BEGIN
    PERFORM set_config('pilotfish.unguarded', 'sharded', true);  -- only a superuser may put it in a SET clause
    FOR found IN SELECT * FROM pilotfish.widened_sequences() WHERE sequence = ANY (altered) OR relid = ANY (altered) LOOP
        CONTINUE WHEN NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = found.relid AND pg_relation_size(inhrelid) > 0);
        IF found.is_bare AND current_setting('transaction_isolation') = 'read committed' THEN
            EXECUTE format('SELECT max(%I) FROM %s', found.id, found.relid::regclass) INTO highest;
            floors := floors || jsonb_build_object(found.sequence, greatest(highest, (floors ->> found.sequence::text)::bigint, 0));
        ELSIF found.sequence = ANY (altered) THEN  -- the ids do not show the sequence's values, or the snapshot may lack some
            RAISE 'sequence % could repeat the ids of %', found.sequence, found.relid::regclass USING ERRCODE = '0A000',
                HINT = 'Use setval() instead of RESTART, or truncate the table first.';
        END IF;
    END LOOP;
    PERFORM set_config('pilotfish.unguarded', coalesce(suspended, ''), true);
    RETURN floors;
END $$;

-- Restarts sequences after `floors` if they are behind. Unlike pilotfish.advance, it rolls back with its transaction.
CREATE OR REPLACE FUNCTION pilotfish.restart_after(floors json) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.interleave(key::regclass, value::bigint) FROM json_each_text(floors)
    WHERE pilotfish.last_value(key::regclass) < value::bigint
$$;

-- Replaces setval in statements, DO blocks and routines. The router repeats it on the other shards, with the client's privileges.
-- A sequence of widened ids never goes back: no shard can tell which of them the others, or open transactions, still have.
CREATE OR REPLACE FUNCTION pilotfish.setval(sequence regclass, value bigint, used boolean DEFAULT true) RETURNS bigint
STRICT LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF sequence NOT IN (SELECT pilotfish.interleaved()) THEN
        RETURN setval(sequence, value, used);
    END IF;
    IF sequence IN (SELECT w.sequence FROM pilotfish.widened_sequences() w) AND has_sequence_privilege(sequence, 'UPDATE') THEN
        PERFORM pilotfish.advance(sequence, value - (NOT used)::int);
    ELSE
        PERFORM setval(sequence, pilotfish.own_value(value + used::int), false);
    END IF;
    IF has_sequence_privilege(pilotfish.caller(), sequence, 'UPDATE') THEN
        PERFORM set_config('pilotfish.setval', concat(current_setting('pilotfish.setval', true),
            format('SELECT pilotfish.setval(%L, %s, %L);', sequence, value, used)), true);
    END IF;
    RETURN value;
END $$;

-- A routine's body that calls pilotfish.setval instead, as agent/database/sql/effects.py writes it for a DO block.
-- Strings count as code if the body has EXECUTE. A comment keeps the original qualifier, for pilotfish.without_setval_redirect.
CREATE OR REPLACE FUNCTION pilotfish.with_setval_redirect(body text) RETURNS text
IMMUTABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $body$
    SELECT string_agg(coalesce(token[3], format('/*%s*/pilotfish.%s', token[1], token[2])), '' ORDER BY number)
    FROM concat(CASE WHEN body !~* '\mexecute\M' THEN $$e'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"[^"]*"|$$ END) quoted,
        regexp_matches(body, '(pg_catalog\.)?(setval\s*\()|(' || quoted || '--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/|[\w.]+|.)', 'gi')
        WITH ORDINALITY tokens (token, number)
$body$;

-- The body as its author wrote it. One in BEGIN ATOMIC or RETURN form has lost the comment.
CREATE OR REPLACE FUNCTION pilotfish.without_setval_redirect(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$
    SELECT pg_catalog.regexp_replace($1, '(?:/\*(pg_catalog\.)?\*/)?pilotfish\.(?=setval\s*\()', '\1', 'gi')
$$;

-- Redirects the calls in the user's routines, unless the name may mean the user's own function.
CREATE OR REPLACE FUNCTION pilotfish.redirect_setval() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET check_function_bodies = off AS $$
    WITH routines AS MATERIALIZED (
        SELECT p.oid, source FROM pg_proc p JOIN pg_language l ON l.oid = prolang, coalesce(pg_get_function_sqlbody(p.oid), prosrc) source
        WHERE p.oid >= 16384 AND lanname IN ('sql', 'plpgsql') AND source ~* 'setval'
        AND pilotfish.is_user_schema(pronamespace) AND pg_has_role(proowner, 'USAGE')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e')))
    SELECT pilotfish.run_all(ARRAY(
        SELECT replace(pg_get_functiondef(oid), source, wanted) FROM routines, pilotfish.with_setval_redirect(source) wanted
        WHERE source <> wanted))
    WHERE NOT EXISTS (SELECT FROM pg_proc WHERE proname = 'setval' AND pilotfish.is_user_schema(pronamespace))
$$;

-- What pg_dump reads instead of a sequence. The router has stored the highest values of all shards in pilotfish.floors.
CREATE OR REPLACE FUNCTION pilotfish.pg_get_sequence_data(sequence regclass, OUT last_value bigint, OUT is_called boolean)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    floor bigint := nullif(current_setting('pilotfish.floors', true), '')::json ->> sequence::text;
BEGIN
    IF floor > 0 THEN
        SELECT floor, true INTO last_value, is_called;
    ELSIF has_sequence_privilege(sequence, 'SELECT') AND NOT pg_is_other_temp_schema((SELECT relnamespace FROM pg_class WHERE oid = sequence)) THEN
        EXECUTE format('SELECT last_value, is_called FROM %s', sequence) INTO last_value, is_called;
    END IF;
END $$;
