-- The query of `pilotfish database check`; it is not installed. Its parameter maps tables to their keys, which are empty for reference
-- tables. It finds at once what tables.sql, sequences.sql and schema_rules.py would refuse one at a time.
WITH listed AS (
    SELECT c.oid AS relid, relname AS name, relkind AS kind, relpersistence AS persistence, value AS key,
        attnum AS key_number, atttypid AS key_type, attcollation AS key_collation, attnotnull AS key_is_required
    FROM json_each_text($1) given JOIN pg_class c ON relname = given.key AND relnamespace = to_regnamespace('public')
    LEFT JOIN pg_attribute ON attrelid = c.oid AND attname = value
), sharded AS (
    SELECT * FROM listed WHERE key <> ''
), without_key AS (
    SELECT sharded.*, indexrelid, indisprimary, indisprimary AND indnkeyatts = 1 AND EXISTS (
        SELECT FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE (attrelid, attnum) = (relid, indkey[0])
        AND (attidentity <> '' OR pg_get_expr(adbin, adrelid) ~ '^\(?(\w+\.)?(nextval|gen_random_uuid|uuidv[47]|uuid_generate_v[14]\w*)\(')
    ) AS is_generated
    FROM sharded JOIN pg_index ON indrelid = relid
    WHERE (indisunique OR indisexclusion) AND key_number <> ALL ((indkey::int2[])[:indnkeyatts - 1])
)
SELECT format('%s: the shard key %s has the type %s; make it an integer, text or UUID', name, key, key_type::regtype)
    FROM sharded WHERE key_type <> ALL ('{int2,int4,int8,text,varchar,uuid}'::regtype[])
UNION SELECT format('%s: the shard key %s has a nondeterministic collation; give it another', name, key)
    FROM sharded JOIN pg_collation ON oid = key_collation WHERE NOT collisdeterministic
UNION SELECT format('%s: it is unlogged, or has partitions, inheritance or rules; make it a plain table', name) FROM listed
    WHERE kind <> 'r' OR (persistence <> 'p' AND key <> '') OR EXISTS (SELECT FROM pg_inherits WHERE relid IN (inhrelid, inhparent))
    OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = relid)
UNION SELECT format('%s: the primary key lacks %s; make it one column that the database generates, or add %2$s to it. After adding it, the '
        'former columns are unique only for each %2$s, and every ON CONFLICT that lists them must list %2$s too', name, key)
    FROM without_key WHERE indisprimary AND NOT is_generated
UNION SELECT format('%s: %s joins the primary key, but may be NULL; fill it and SET NOT NULL', name, key)
    FROM without_key WHERE is_generated AND NOT key_is_required
UNION SELECT format('%s: %s cannot be enforced across shards; keep those values in an unsharded table, or add %s to it. After adding it, they '
        'are unique only for each %3$s, and every ON CONFLICT that lists its columns must list %3$s too',
        name, indexrelid::regclass, key)
    FROM without_key WHERE NOT indisprimary
UNION SELECT format('%s: foreign key %s refers to the sharded table %s; %s, or drop the constraint', conrelid::regclass, conname, target.name,
        CASE WHEN source.key IS NULL THEN format('add a column for its %s and shard by that', target.key) ELSE 'make it match the two shard keys' END)
    FROM pg_constraint JOIN sharded target ON target.relid = confrelid LEFT JOIN sharded source ON source.relid = conrelid
    WHERE conparentid = 0 AND ((source.key_number, target.key_number) IN (SELECT * FROM unnest(conkey, confkey))
        OR (source.key_number <> ALL (conkey) AND conindid IN (SELECT indexrelid FROM without_key WHERE is_generated))) IS NOT TRUE
UNION SELECT format('%s: foreign key %s refers to %s; move that table to the schema public, or drop the constraint', name, conname, confrelid::regclass)
    FROM listed JOIN pg_constraint ON conrelid = relid JOIN pg_class target ON target.oid = confrelid
    WHERE relnamespace <> to_regnamespace('public')
UNION SELECT format('%s: %s uses it; drop that before `distribute`, and create it again afterwards',
        name, coalesce(pg_describe_object(refclassid, ev_class, 0), pg_describe_object(classid, objid, 0)))
    FROM sharded JOIN pg_depend ON (refclassid, refobjid) = ('pg_class'::regclass, relid)
    LEFT JOIN pg_rewrite r ON (r.tableoid, r.oid) = (classid, objid) LEFT JOIN pg_policy p ON (p.tableoid, p.oid) = (classid, objid)
    WHERE classid = 'pg_proc'::regclass OR coalesce(ev_class, polrelid) <> relid
UNION SELECT format('%s: %s uses its row type; drop that before `distribute`, and create it again afterwards',
        name, pg_describe_object(classid, objid, objsubid))
    FROM sharded JOIN pg_class c ON c.oid = relid JOIN pg_depend ON (refclassid, refobjid, deptype) = ('pg_type'::regclass, reltype, 'n')
UNION SELECT format('%s: the schema %s has a relation of the same name; rename one', name, relnamespace::regnamespace)
    FROM listed JOIN pg_class c ON relname = name AND c.oid <> relid
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relnamespace::regnamespace::text !~ '^(pg_|information_schema$)'
UNION SELECT format('%s: sequence %s would repeat or reorder ids; give it INCREMENT 1 and CACHE 1', name, seqrelid::regclass)
    FROM sharded JOIN pg_depend ON (classid, refclassid, refobjid) = ('pg_class'::regclass, 'pg_class'::regclass, relid)
    JOIN pg_sequence ON seqrelid = objid WHERE seqincrement NOT IN (1, 64) OR seqcache > 1
UNION SELECT format('%s: rows that break the NOT VALID check %s cannot be copied; run VALIDATE CONSTRAINT, or drop it', name, conname)
    FROM listed JOIN pg_constraint ON conrelid = relid WHERE contype = 'c' AND NOT convalidated
ORDER BY 1
