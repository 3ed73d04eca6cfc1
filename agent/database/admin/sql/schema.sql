-- Describes the schema to the routers, and logs its changes.

-- The sharded tables, and the reference tables, whose key is empty. Partition names start with `stem`.
CREATE TABLE IF NOT EXISTS pilotfish.tables (name text PRIMARY KEY, key text NOT NULL, stem text NOT NULL);
GRANT SELECT ON pilotfish.tables TO PUBLIC;

CREATE OR REPLACE FUNCTION pilotfish.distributed(OUT relid oid, OUT name text, OUT key text, OUT stem text, OUT owner oid)
RETURNS SETOF record STABLE LANGUAGE sql AS $$
    SELECT c.oid, t.name, t.key, t.stem, relowner FROM pilotfish.tables t JOIN pg_catalog.pg_class c ON relname = t.name::name
    WHERE relnamespace = pg_catalog.to_regnamespace('public') AND relkind = CASE t.key WHEN '' THEN 'r' ELSE 'p' END::"char"
$$;

CREATE OR REPLACE FUNCTION pilotfish.is_home() RETURNS boolean STABLE LANGUAGE sql AS $$
    SELECT shard = document::json ->> 'home' FROM pilotfish.map
$$;

-- The client's role, also inside a SECURITY DEFINER function.
CREATE OR REPLACE FUNCTION pilotfish.caller() RETURNS name STABLE LANGUAGE sql AS $$
    SELECT coalesce(nullif(pg_catalog.current_setting('role'), 'none')::name, session_user)
$$;

CREATE OR REPLACE FUNCTION pilotfish.is_user_schema(oid) RETURNS boolean STABLE LANGUAGE sql AS $$
    SELECT nspname !~ '^(pg_|information_schema$|pilotfish(_data|_retired|_query)?$)' FROM pg_catalog.pg_namespace WHERE oid = $1
$$;

CREATE OR REPLACE FUNCTION pilotfish.column_names(oid, int2[]) RETURNS text[] STABLE LANGUAGE sql AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_catalog.unnest($2) WITH ORDINALITY k (number, place)
        JOIN pg_catalog.pg_attribute ON (attrelid, attnum) = ($1, number) ORDER BY place)
$$;

-- Whether the shard key was appended to a constraint. A comment marks it, because comments survive renames and type changes.
CREATE OR REPLACE FUNCTION pilotfish.is_widened(oid) RETURNS boolean STABLE LANGUAGE sql AS $$
    SELECT EXISTS (SELECT FROM pg_catalog.pg_description
        WHERE (objoid, classoid) = ($1, 'pg_catalog.pg_constraint'::regclass) AND description = 'pilotfish: ends with the shard key')
$$;

-- The expression that gives a column its default value, or NULL.
CREATE OR REPLACE FUNCTION pilotfish.default_of(oid, int2) RETURNS text STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN attidentity <> '' THEN format('nextval(%L)', pg_get_serial_sequence($1::regclass::text, attname))
        WHEN attgenerated = '' THEN coalesce(pg_get_expr(adbin, adrelid), (SELECT pg_get_expr(typdefaultbin, 0) FROM pg_type WHERE oid = atttypid)) END
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE (attrelid, attnum) = ($1, $2)
$$;

-- A type without domains and length limits. A cast to those would cut a value that an INSERT rejects.
CREATE OR REPLACE FUNCTION pilotfish.base_type(oid) RETURNS text STABLE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    given pg_type := (SELECT t FROM pg_type t WHERE t.oid = $1);
    element pg_type := (SELECT t FROM pg_type t WHERE t.typarray = $1 AND t.oid = given.typelem);
BEGIN
    IF given.typtype = 'd' THEN
        RETURN pilotfish.base_type(given.typbasetype);
    ELSIF element.typtype = 'd' THEN
        IF pilotfish.base_type(element.oid) NOT LIKE '%[]' THEN
            RETURN pilotfish.base_type(element.oid) || '[]';
        END IF;
    END IF;
    RETURN format_type($1, -1);
END $$;

CREATE OR REPLACE FUNCTION pilotfish.table_document(relation oid, key text) RETURNS json
STABLE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    primary_key pg_constraint := (SELECT c FROM pg_constraint c WHERE (conrelid, contype) = (relation, 'p'));
BEGIN
    RETURN json_strip_nulls(json_build_object(
        'columns', coalesce(json_object_agg(attname, CASE typnamespace WHEN 'pg_catalog'::regnamespace THEN typname ELSE '' END
            ORDER BY attnum), '{}'),
        'key', key,
        'reference', key = '',
        'generated', json_agg(attname) FILTER (WHERE attgenerated <> ''),
        'key_default', min(default_sql) FILTER (WHERE attname = key AND default_sql ~ '\('),
        'key_length', min(atttypmod - 4) FILTER (WHERE attname = key AND atttypid = 'varchar'::regtype AND atttypmod > 0),
        'has_sequence', bool_or(default_sql ~ 'nextval\('),
        'types', json_object_agg(attname, pilotfish.base_type(atttypid)) FILTER (WHERE key <> ''),
        'defaults', json_object_agg(attname, default_sql) FILTER (WHERE key <> ''),
        'primary_key', json_agg(attname ORDER BY array_position(primary_key.conkey, attnum)) FILTER (WHERE attnum = ANY (primary_key.conkey)),
        'widened', CASE WHEN primary_key.oid IS NULL THEN NULL WHEN key <> '' THEN pilotfish.is_widened(primary_key.oid) ELSE false END
    )) FROM (
        SELECT a.*, typname, typnamespace, CASE
            WHEN attidentity <> '' OR typdefaultbin IS NOT NULL THEN pilotfish.default_of(relation, attnum)
            WHEN attgenerated = '' THEN pg_get_expr(adbin, adrelid) END AS default_sql
        FROM pg_attribute a JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
        WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum) columns;
END $$;

-- The documents of these unsharded tables. NULL if changing them may have changed more: through inheritance, an event trigger, or a
-- routine that already mentions one of the `created` names.
CREATE OR REPLACE FUNCTION pilotfish.changed_tables(names name[], created text[]) RETURNS json
STABLE LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF EXISTS (TABLE pg_event_trigger)
        OR EXISTS (SELECT FROM pg_class WHERE relname = ANY (names) AND (relhassubclass OR relnamespace <> to_regnamespace('public')))
        OR EXISTS (SELECT FROM unnest(created) name, pg_proc
            WHERE oid >= 16384 AND pronamespace <> 'pilotfish'::regnamespace AND strpos(lower(prosrc), lower(name)) > 0) THEN
        RETURN NULL;
    END IF;
    RETURN json_object_agg(relname, pilotfish.table_document(oid, NULL)) FROM pg_class WHERE relname = ANY (names) AND relkind = 'r';
END $$;

-- What each relation and routine uses. A routine's body is searched for names, which finds too many rather than too few.
CREATE OR REPLACE FUNCTION pilotfish.usage_documents(OUT relations json, OUT routines json)
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $body$
    WITH RECURSIVE schemas AS MATERIALIZED (SELECT oid FROM pg_namespace WHERE pilotfish.is_user_schema(oid)),
    relation AS (SELECT oid, relname, relkind FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relnamespace IN (TABLE schemas)),
    routine AS (
        SELECT p.oid, proname, provolatile, proargdefaults, coalesce(pg_get_function_sqlbody(p.oid), prosrc) AS source,
            regexp_replace(coalesce(pg_get_function_sqlbody(p.oid), prosrc),
            $$("[^"]*")|\me'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/$$, '\1 ', 'gi') AS without_text,
            regexp_replace(coalesce(pg_get_function_sqlbody(p.oid), prosrc),
            $$(\me'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"[^"]*")|--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/|\m(?:new|old)\.(?:\w+|"[^"]*")$$,
            '\1 ', 'gi') AS body
        FROM pg_proc p WHERE pronamespace IN (TABLE schemas) AND prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal'))
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
    ),
    words AS (
        SELECT DISTINCT proname, coalesce(replace(word[1], '""', '"'), lower(word[2])) AS word
        FROM routine, regexp_matches(regexp_replace(body, $$(val\s*\(\s*)'([^']*)'|("[^"]*")|\me'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'$$,
            '\1\2\3 ', 'gi'),
            '"((?:[^"]|"")+)"|([\w$]+)', 'g') word
    ),
    -- How a write reaches code that supplies an id. A `change` is an UPDATE or DELETE (24) of a table, which a foreign key can cause.
    causes (kind, name, cause_kind, cause) AS MATERIALIZED (
        SELECT 'routine', proname, CASE tgtype & 24 WHEN 0 THEN 'relation' ELSE 'change' END, relname
        FROM pg_trigger JOIN routine ON routine.oid = tgfoid JOIN relation ON relation.oid = tgrelid
        UNION SELECT 'change', source.relname, 'change', target.relname
        FROM pg_constraint JOIN relation source ON source.oid = conrelid JOIN relation target ON target.oid = confrelid
        WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')
        UNION SELECT 'change', relname, 'relation', relname FROM relation
        UNION SELECT kind, word::name, 'routine', proname FROM words, unnest('{routine,relation}'::text[]) kind
    ),
    suppliers (kind, name) AS (
        SELECT 'routine', proname FROM pilotfish.supplying_patterns() patterns (pattern, only_routine), LATERAL (
            SELECT proname FROM routine WHERE (oid = only_routine) IS NOT FALSE AND (source ~* pattern OR without_text ~* pattern)
            OFFSET 0) matching  -- compiles each pattern once
        UNION SELECT cause_kind, cause FROM suppliers JOIN causes USING (kind, name)
    ),
    -- Matches a call of currval or lastval in a stored expression.
    last_values AS (SELECT format(':funcid (%s|%s) ', 'currval'::regproc::oid, 'lastval'::regproc::oid) COLLATE "C" AS call),
    traits AS (
        SELECT proname, trait FROM routine, (VALUES
            ('dynamic', '\mexecute\M(?!\s+(function|procedure)\M)|\m(dblink|(query|table|schema|database)_to_xml|crosstab|ts_stat)'),
            ('dynamic', '(^|;|\m(begin|then|else|loop))\s*alter\s+sequence\M'),  -- for pilotfish.check_definitions
            ('sets_sequences', '\mpilotfish\.setval\M'),
            ('session', '\mtemp(orary)?\s+table\M|advisory_(un)?lock|\m(currval|lastval|setseed)\M|set_config\s*\(\s*[^\s'']'),
            ('home', 'advisory_xact_lock'),
            ('notifies', '\m(pg_)?notify\M')
        ) t (trait, pattern) WHERE body ~* pattern
        UNION SELECT proname, 'volatile' FROM routine WHERE provolatile = 'v'
        UNION SELECT proname, 'last_values' FROM routine, last_values WHERE proargdefaults ~ call
        UNION SELECT name, 'supplies_ids' FROM suppliers WHERE kind = 'routine'
    ),
    code (body) AS MATERIALIZED (
        SELECT body FROM routine
        UNION ALL SELECT concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy
        UNION ALL SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid IN (SELECT relid FROM pilotfish.distributed())
        UNION ALL SELECT pg_get_viewdef(oid) FROM relation WHERE relkind = 'v'
    ),
    -- The literals that may start a setting's name, such as 'app.'.
    prefixes AS MATERIALIZED (
        SELECT DISTINCT proname, lower(found[1]) AS prefix FROM routine, regexp_matches(body, $$['\s"]((?:\w+\.)+)['%]$$, 'g') found
    ),
    name_readers AS MATERIALIZED (SELECT proname FROM routine WHERE body ~* $$current_setting\s*\((?!\s*'[\w.]+'(::\w+)?\s*[,)])$$),
    -- PostgreSQL cannot list custom settings. These are the names that the schema reads, or passes to a routine that reads them.
    read_settings (setting) AS (
        SELECT lower(found[1]) FROM code, regexp_matches(body, $$current_setting\s*\(\s*'(\w+\.[\w.]+)'$$, 'gi') found
        UNION SELECT concat(prefix, lower(found[1]))
        FROM name_readers JOIN code ON strpos(lower(body), lower(proname)) > 0 LEFT JOIN prefixes USING (proname),
            regexp_matches(body, $$'([\w.]+)'$$, 'g') found
    ),
    name_writers AS (
        SELECT proname FROM routine WHERE body ~* $$set_config\s*\((?!\s*'[\w.]+'(::\w+)?\s*,)$$
        OR body ~* $$\mexecute\M[^;]*'(re)?set\s+((session|local)\s+)?[\w."]*['%]$$
        OR body ~* $$\mreset\s+all\M|\m(re)?set\s+((session|local)\s+)?session\s+authorization\M$$
    ),
    settings AS (
        SELECT DISTINCT proname, regexp_replace(lower(coalesce(found[1], found[2])), '^time\s+zone$', 'timezone') AS setting
        FROM routine, regexp_matches(body,
            $$(?:^|;|\m(?:begin|then|else|loop))\s*(?:re)?set\s+(?:(?:session|local)\s+)?"?(time\s+zone|[\w.]+)|set_config\s*\(\s*'([\w.]+)'$$,
            'gi') found
        -- The text for an EXECUTE. It may also be part of an UPDATE, whose column can have the name of a server's setting.
        UNION SELECT proname, regexp_replace(lower(found[1]), '^time\s+zone$', 'timezone')
        FROM routine, regexp_matches(body, $$['$](?:re)?set\s+(?:(?:session|local)\s+)?"?(time\s+zone|[\w.]+)$$, 'gi') found
        WHERE body ~* '\mexecute\M' AND lower(found[1]) NOT IN (SELECT lower(name) FROM pg_settings WHERE context <> 'user')
        UNION SELECT proname, '*' FROM name_writers
        UNION SELECT proname, prefix || '*' FROM name_writers JOIN prefixes USING (proname)
        UNION SELECT '', setting FROM read_settings WHERE setting LIKE '%.%'
        UNION SELECT proname, 'pg_trgm.similarity_threshold' FROM routine WHERE body ~* '\mset_limit\s*\('
    ),
    parts AS (
        SELECT tableoid AS class, oid, ev_class AS relid, concat(ev_qual, ev_action) AS expression FROM pg_rewrite WHERE oid >= 16384
        UNION ALL SELECT tableoid, oid, polrelid, concat(polqual, polwithcheck) FROM pg_policy
        UNION ALL SELECT tableoid, oid, adrelid, adbin::text FROM pg_attrdef
        UNION ALL SELECT tableoid, oid, tgrelid, tgqual::text FROM pg_trigger WHERE NOT tgisinternal
        UNION ALL SELECT tableoid, oid, conrelid, conbin::text FROM pg_constraint WHERE contype = 'c'
    ),
    relation_traits AS MATERIALIZED (
        SELECT oid AS relid, 'foreign' AS trait FROM relation WHERE relkind = 'f'
        UNION SELECT oid, 'supplies_ids' FROM relation JOIN suppliers ON (kind, name) = ('relation', relname)
        UNION SELECT relid, 'last_values' FROM parts, last_values WHERE expression ~ call
        UNION SELECT attrelid, 'last_values' FROM pg_type t JOIN pg_attribute ON atttypid = t.oid, last_values WHERE typdefaultbin ~ call
    ),
    uses AS (
        SELECT user_.relname, json_agg(DISTINCT used.relname) FILTER (WHERE used.oid <> user_.oid) AS relations,
            json_agg(DISTINCT proname) FILTER (WHERE proname IS NOT NULL) AS routines,
            json_agg(DISTINCT trait) FILTER (WHERE trait IS NOT NULL) AS traits
        FROM relation user_ LEFT JOIN relation_traits ON relation_traits.relid = user_.oid
        LEFT JOIN parts ON parts.relid = user_.oid LEFT JOIN pg_depend ON (classid, objid) = (class, parts.oid)
        LEFT JOIN relation used ON (refclassid, refobjid) = ('pg_class'::regclass, used.oid)
        LEFT JOIN routine ON (refclassid, refobjid) = ('pg_proc'::regclass, routine.oid) GROUP BY 1
    ),
    facts AS (
        SELECT proname, 'relations' AS kind, word AS fact FROM words WHERE word IN (SELECT relname::text FROM relation)
        UNION ALL SELECT proname, 'routines', word FROM words WHERE word IN (SELECT proname::text FROM routine)
        UNION ALL SELECT proname, 'traits', trait FROM traits
        UNION ALL SELECT proname, 'settings', setting FROM settings WHERE setting NOT IN ('constraints', 'transaction', 'all', 'session')
    )
    SELECT (SELECT json_object_agg(relname, json_build_object('relations', relations, 'routines', routines, 'traits', traits)) FROM uses),
        (SELECT json_object_agg(proname, document) FROM (
            SELECT proname, json_object_agg(kind, list) AS document
            FROM (SELECT proname, kind, json_agg(fact) AS list FROM facts GROUP BY 1, 2) lists GROUP BY 1) documents)
$body$;

-- What the policies of each reference table use. They run on whichever shard reads a copy.
CREATE OR REPLACE FUNCTION pilotfish.policy_documents() RETURNS json STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT json_object_agg(name, document) FROM (
        SELECT name, json_build_object('relations', json_agg(DISTINCT relname) FILTER (WHERE used.oid <> relid),
            'routines', json_agg(DISTINCT proname) FILTER (WHERE proname IS NOT NULL)) AS document
        FROM pilotfish.distributed() JOIN pg_policy p ON polrelid = relid JOIN pg_depend ON (classid, objid) = (p.tableoid, p.oid)
        LEFT JOIN pg_class used ON (refclassid, refobjid) = (used.tableoid, used.oid)
        LEFT JOIN pg_proc routine ON (refclassid, refobjid) = (routine.tableoid, routine.oid) WHERE key = '' GROUP BY name) documents
$$;

-- The views in the schema public that read sharded tables. The router knows relations by name, so no other may have theirs.
CREATE OR REPLACE FUNCTION pilotfish.view_documents() RETURNS json STABLE LANGUAGE sql
SET search_path = pg_catalog, pg_temp SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3 SET jit = off AS $$
    WITH RECURSIVE direct AS MATERIALIZED (
        SELECT DISTINCT ev_class AS reader, refobjid AS used FROM pg_rewrite r
        JOIN pg_depend ON (classid, objid, refclassid) = (r.tableoid, r.oid, 'pg_class'::regclass) WHERE r.oid >= 16384 AND refobjid <> ev_class
    ), reads AS (TABLE direct UNION SELECT reads.reader, direct.used FROM reads JOIN direct ON direct.reader = reads.used)
    SELECT json_object_agg(relname, json_build_object('definition', pg_get_viewdef(oid), 'uses_owners_policies',
        oid IN (SELECT reader FROM reads JOIN pg_class t ON t.oid = used WHERE relrowsecurity)
        AND NOT EXISTS (SELECT FROM pg_options_to_table(reloptions) WHERE option_name = 'security_invoker' AND option_value !~* '^(f|n|of|0)')))
    FROM pg_class v WHERE relkind = 'v' AND relnamespace = to_regnamespace('public')
    AND oid IN (SELECT reader FROM reads JOIN pilotfish.distributed() ON relid = used WHERE key <> '')
    AND NOT EXISTS (SELECT FROM pg_class other WHERE other.relname = v.relname AND other.oid <> v.oid AND pilotfish.is_user_schema(other.relnamespace))
$$;

-- The OID and the column numbers of each relation whose rows can come from any shard.
CREATE OR REPLACE FUNCTION pilotfish.column_origins() RETURNS json STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT json_object_agg(relname, json_build_array(oid::int8, coalesce(
        (SELECT json_object_agg(attname, attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped), '{}')))
    FROM pg_class c WHERE relnamespace = to_regnamespace('public') AND (relkind = 'v' OR oid IN (SELECT relid FROM pilotfish.distributed()))
$$;

-- The `schema` member of the shard map. Routers pass the home shard's column origins to the others in a setting.
CREATE OR REPLACE FUNCTION pilotfish.schema_document(version int) RETURNS json
STABLE LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH schemas AS MATERIALIZED (SELECT oid FROM pg_namespace WHERE pilotfish.is_user_schema(oid)),
    distributed AS MATERIALIZED (SELECT * FROM pilotfish.distributed()),
    usage AS MATERIALIZED (SELECT * FROM pilotfish.usage_documents()),
    stored AS (SELECT document::json -> 'schema' AS schema FROM pilotfish.map)
    SELECT json_strip_nulls(json_build_object(
        'version', version,
        'revision', 5,
        'last_drop', (SELECT CASE WHEN EXISTS (SELECT FROM json_each(schema -> 'tables') old
            WHERE (value ->> 'key' <> '' OR value ->> 'reference' = 'true') AND old.key NOT IN (SELECT name FROM distributed))
            THEN version ELSE (schema ->> 'last_drop')::int END FROM stored),
        'tables', (SELECT json_object_agg(relname, pilotfish.table_document(c.oid, key) ORDER BY relname)
            FROM pg_class c LEFT JOIN distributed ON relid = c.oid
            WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relnamespace = to_regnamespace('public')),
        'origins', CASE WHEN pilotfish.is_home() IS NOT FALSE THEN pilotfish.column_origins()
            ELSE nullif(current_setting('pilotfish.origins', true), '')::json END,
        'views', pilotfish.view_documents(),
        'policies', pilotfish.policy_documents(),
        'guarded', EXISTS (TABLE pilotfish.guards_enabled),
        'keyed_routines', (SELECT json_object_agg(name, json_build_object('family', family, 'argument', argument, 'parameter', parameter))
            FROM pilotfish.keyed_routines),
        'server_version', current_setting('server_version_num')::int / 10000,
        'functions', json_agg(DISTINCT proname),
        'aggregates', json_agg(DISTINCT proname) FILTER (WHERE prokind = 'a'),
        'volatile', json_agg(DISTINCT proname) FILTER (WHERE provolatile = 'v' OR proretset),
        'unstable', json_agg(DISTINCT proname) FILTER (WHERE provolatile = 'v'),
        'custom_types', EXISTS (SELECT FROM pg_type t WHERE typnamespace IN (TABLE schemas) AND typcategory <> 'A'
            AND (typrelid = 0 OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c'))),
        'relations', (SELECT relations FROM usage),
        'routines', (SELECT routines FROM usage),
        'sequences', (SELECT json_agg(relname) FROM pilotfish.interleaved() s JOIN pg_class ON oid = s),
        'long_indexes', (SELECT json_agg(relname) FROM pg_class WHERE relkind = 'I' AND octet_length(relname) > 56),
        'foreign_keys', (SELECT json_object_agg(stem, name) FROM (
            SELECT DISTINCT regexp_replace(copy.conname, '_?\d+$', '') AS stem, original.conname AS name
            FROM pg_constraint original JOIN pg_constraint copy ON copy.conparentid = original.oid AND copy.conrelid = original.conrelid
            WHERE original.confrelid IN (SELECT relid FROM distributed)) names),
        'catalog_columns', (SELECT json_object_agg(name, ARRAY(
                SELECT attname FROM pg_attribute WHERE attrelid = name::regclass AND attnum > 0 ORDER BY attnum))
            FROM unnest('{pg_class,pg_constraint,pg_index,pg_indexes,pg_proc,pg_sequence,pg_subscription}'::text[]) name)
    )) FROM pg_proc WHERE pronamespace <> 'pilotfish'::regnamespace
$$;

-- Unlike jsonb, this keeps the order of the members' own keys, which is that of a table's columns.
CREATE OR REPLACE FUNCTION pilotfish.with_members(object json, members json) RETURNS json IMMUTABLE LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(pg_catalog.json_object_agg(key, coalesce(new.value, old.value)), '{}')
        FROM pg_catalog.json_each(object) old FULL JOIN pg_catalog.json_each(members) new USING (key);
END $$;

-- A `schema` member after changes to only these unsharded tables. Its cost does not depend on the catalogs' size.
CREATE OR REPLACE FUNCTION pilotfish.patched_schema(schema json, version int, names text[]) RETURNS json
STABLE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    tables json;
    relations json;
    known json := schema -> 'relations';
BEGIN
    SELECT json_object_agg(relname, pilotfish.table_document(oid, NULL)), json_object_agg(relname, coalesce(known -> relname, '{}'))
        INTO tables, relations
    FROM pg_class WHERE relname = ANY (names::name[]) AND relnamespace = to_regnamespace('public') AND relkind = 'r'
    AND relname::text NOT IN (SELECT name FROM pilotfish.tables);
    RETURN pilotfish.with_members(schema, json_build_object('version', version,
        'tables', pilotfish.with_members(schema -> 'tables', tables), 'relations', pilotfish.with_members(known, relations)));
END $$;

-- Stores the current schema in the map and logs `steps`. Returns the version that the map had, which must be `expected` if given.
-- With `only_tables`, the steps have changed nothing but those unsharded tables.
CREATE OR REPLACE FUNCTION pilotfish.record_schema(steps json, expected bigint, only_tables text[]) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    old pilotfish.map;
    number int;
    home text;
    schema json;
BEGIN
    -- Shards added later run each step as its role.
    IF EXISTS (SELECT FROM json_array_elements(steps) step WHERE pg_has_role(session_user, step ->> 'role', 'SET') IS NOT TRUE) THEN
        RAISE 'permission denied to log a schema change for another role' USING ERRCODE = '42501';
    END IF;
    SELECT * INTO STRICT old FROM pilotfish.map FOR UPDATE;
    IF old.version <> expected THEN
        RAISE 'shard "%" has missed a change', old.shard USING ERRCODE = '55000', HINT = 'Run `pilotfish database resume`.';
    END IF;
    SELECT * INTO home, schema FROM json_to_record(old.document::json) stored (home text, schema json);
    number := (schema ->> 'version')::int + 1;
    INSERT INTO pilotfish.migrations VALUES (number, '', steps);
    schema := CASE WHEN only_tables IS NULL THEN pilotfish.schema_document(number)
        ELSE pilotfish.patched_schema(schema, number, only_tables) END;
    UPDATE pilotfish.map SET version = old.version + 1, document = (
        SELECT json_object_agg(key, CASE key WHEN 'version' THEN to_json(old.version + 1) WHEN 'schema' THEN schema ELSE value END)
        FROM json_each(old.document::json));
    IF only_tables IS NULL OR EXISTS (TABLE pilotfish.tables) THEN
        PERFORM pilotfish.update_guards();
    END IF;
    IF old.shard = home THEN  -- the other shards must be able to prepare
        PERFORM pg_notify('pilotfish_map', '');
    END IF;
    RETURN old.version;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.record_schema(steps json, expected bigint) RETURNS bigint LANGUAGE sql AS $$
    SELECT pilotfish.record_schema(steps, expected, NULL)
$$;

-- Runs a statement that concerns only the unused copy of an unsharded object, which may be missing or outdated.
CREATE OR REPLACE FUNCTION pilotfish.attempt(statement text) RETURNS void LANGUAGE plpgsql SET client_min_messages = error AS $$
BEGIN
    EXECUTE statement;
EXCEPTION WHEN syntax_error_or_access_rule_violation OR integrity_constraint_violation OR data_exception OR plpgsql_error
    OR dependent_privilege_descriptors_still_exist OR invalid_schema_name OR invalid_sql_statement_name THEN
END $$;
