-- Lists what must be equal on all shards besides the definitions: privileges, owners, comments, settings and the rights of roles.
-- `establish` makes a fact true on another shard, and `undo` makes it false. They are NULL where that is the operator's decision.
-- Every subject has the fact 'exists'.

CREATE OR REPLACE FUNCTION pilotfish.object_facts(OUT subject text, OUT fact text, OUT establish text, OUT undo text) RETURNS SETOF record
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH schemas AS MATERIALIZED (SELECT oid FROM pg_namespace WHERE pilotfish.is_user_schema(oid)),
    relations AS MATERIALIZED (SELECT tableoid AS class, * FROM pg_class WHERE relnamespace IN (TABLE schemas) AND relkind <> 'c'),
    listed (class, id, owner, grant_kind, acl) AS (
        SELECT class, oid, relowner, 'TABLE', coalesce(relacl, acldefault('r', relowner)) FROM relations WHERE relkind NOT IN ('i', 'I', 'S')
        UNION ALL SELECT class, oid, relowner, 'SEQUENCE', coalesce(relacl, acldefault('s', relowner)) FROM relations WHERE relkind = 'S'
        UNION ALL SELECT tableoid, oid, proowner, 'ROUTINE', coalesce(proacl, acldefault('f', proowner))
            FROM pg_proc WHERE pronamespace IN (TABLE schemas)
        UNION ALL SELECT tableoid, oid, typowner, 'TYPE', coalesce(typacl, acldefault('T', typowner))
            FROM pg_type WHERE typnamespace IN (TABLE schemas) AND typarray <> 0
        UNION ALL SELECT tableoid, oid, nspowner, 'SCHEMA', coalesce(nspacl, acldefault('n', nspowner))
            FROM pg_namespace WHERE oid IN (TABLE schemas)
        UNION ALL SELECT class, oid, NULL, NULL, NULL FROM relations WHERE relkind IN ('i', 'I')
        UNION ALL SELECT tableoid, oid, NULL, NULL, NULL FROM pg_policy
        UNION ALL SELECT tableoid, oid, NULL, NULL, NULL FROM pg_trigger WHERE NOT tgisinternal AND tgparentid = 0),
    objects AS MATERIALIZED (
        SELECT listed.*, identity, type || ' ' || identity AS subject, pilotfish.is_users_object(class, id) AS is_users
        FROM listed, pg_identify_object(class, id, 0)),
    columns AS MATERIALIZED (
        SELECT objects.*, attnum, attname, attstattarget, attoptions FROM objects JOIN pg_attribute ON attrelid = id
        WHERE grant_kind = 'TABLE' AND is_users AND attnum > 0 AND NOT attisdropped)

    SELECT subject, 'exists', NULL, NULL FROM objects
    UNION ALL SELECT subject, 'belongs to ' || owner::regrole, NULL, NULL FROM objects WHERE is_users AND owner IS NOT NULL
    UNION ALL SELECT subject, format('grants %s to %s%s', privilege_type, role, option),
            format('GRANT %s ON %s %s TO %s%s', privilege_type, grant_kind, identity, role, option),
            format('REVOKE %s ON %s %s FROM %s', privilege_type, grant_kind, identity, role)
        FROM objects, aclexplode(acl) given, pilotfish.grantee(given.grantee) role,
            concat(CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) option
        WHERE is_users OR given.grantee <> owner  -- an extension belongs to whichever role installed it
    UNION ALL SELECT subject, format('has the comment %L', description), format('COMMENT ON %s IS %L', subject, description), NULL
        FROM objects JOIN pg_description ON (classoid, objoid, objsubid) = (class, id, 0) WHERE is_users
    UNION ALL SELECT subject, format('has the comment %L on %I', description, attname),
            format('COMMENT ON COLUMN %s.%I IS %L', identity, attname, description), NULL
        FROM columns JOIN pg_description ON (classoid, objoid, objsubid) = (class, id, attnum)
    UNION ALL SELECT subject, format('has %s on %I', tuning, attname), format('ALTER %s ALTER %I SET %s', subject, attname, tuning), NULL
        FROM columns, unnest(ARRAY['STATISTICS ' || attstattarget, '(' || array_to_string(attoptions, ', ') || ')']) tuning
        WHERE tuning IS NOT NULL
    UNION ALL SELECT 'extension ' || extname, unnest(ARRAY['exists', 'has version ' || extversion]), NULL, NULL
        FROM pg_extension WHERE extnamespace <> 'pilotfish'::regnamespace
$$;

-- The administrator's own rights may differ between servers.
CREATE OR REPLACE FUNCTION pilotfish.role_facts(OUT subject text, OUT fact text, OUT establish text, OUT undo text) RETURNS SETOF record
STABLE LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH this_database AS (SELECT oid FROM pg_database WHERE datname = current_database()),
    roles AS (SELECT *, 'role ' || oid::regrole AS subject FROM pg_roles WHERE rolname !~ '^pg_'),
    privileged AS (
        SELECT refobjid FROM pg_shdepend WHERE dbid = (TABLE this_database) AND refclassid = 'pg_authid'::regclass
        UNION SELECT unnest('{pg_read_all_data,pg_write_all_data}'::regrole[])::oid),
    settings AS (
        SELECT setrole, setdatabase, name, substr(setting, length(name) + 2) AS value
        FROM pg_db_role_setting, unnest(setconfig) setting, split_part(setting, '=', 1) name WHERE setdatabase IN (0, (TABLE this_database)))

    SELECT subject, 'exists', NULL, NULL FROM roles
    UNION ALL SELECT 'every role', 'exists', NULL, NULL
    UNION ALL SELECT subject, 'is a superuser', NULL, NULL FROM roles WHERE rolsuper AND rolname <> current_user AND oid >= 16384
    UNION ALL SELECT subject, 'bypasses row security', NULL, NULL FROM roles WHERE rolbypassrls AND NOT rolsuper AND rolname <> current_user
    UNION ALL SELECT subject, format('has %s on role %s', right_, refobjid::regrole), NULL, NULL
        FROM roles, privileged, unnest('{USAGE,SET}'::text[]) right_
        WHERE NOT rolsuper AND rolname <> current_user AND oid <> refobjid AND pg_has_role(oid, refobjid, right_)
    UNION ALL SELECT coalesce(subject, 'every role'), format('sets %s to %s%s', name, value, CASE WHEN setdatabase <> 0 THEN ' in this database' END),
            format('SELECT pilotfish.set_default(%L, %L, %L, %L)', rolname, setdatabase <> 0, name, value), NULL
        FROM settings LEFT JOIN roles ON oid = setrole
$$;

-- `value` is as pg_db_role_setting stores it, where the items of these lists are already quoted.
CREATE OR REPLACE FUNCTION pilotfish.set_default(role_name text, in_database boolean, name text, value text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.run_all(ARRAY[format('ALTER ROLE %s %s SET %I = %s',
        coalesce(quote_ident(role_name), 'ALL'), CASE WHEN in_database THEN format('IN DATABASE %I', current_database()) END, name,
        CASE WHEN name ~ '^(search_path|temp_tablespaces|\w+_preload_libraries)$' THEN
            (SELECT string_agg(quote_literal(coalesce(replace(item[1], '""', '"'), item[2])), ', ')
                FROM regexp_matches(value, '"((?:[^"]|"")*)"|([^\s,"]+)', 'g') item)
        ELSE quote_literal(value) END)])
$$;
