-- During a move, two shards have the partitions of a bucket. Only the owner's may take part in the checks and actions of foreign keys
-- to reference tables, which every shard runs.
--
-- So each moving partition has the constraint CHECK (referring columns IS NULL OR pilotfish.shows_bucket(n)). While PostgreSQL plans
-- a foreign key's query on the other shard, the call is false, and constraint exclusion leaves the partition out.

-- It is declared immutable so that the planner calls it. The switch alters the partitions on both shards, which discards those plans.
CREATE OR REPLACE FUNCTION pilotfish.shows_bucket(bucket int) RETURNS boolean
IMMUTABLE PARALLEL SAFE LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    stack text;
BEGIN
    GET DIAGNOSTICS stack = PG_CONTEXT;
    IF NOT pilotfish.is_foreign_key_query(split_part(stack, E'\n', 2)) OR current_setting('application_name') = 'pilotfish-admin' THEN
        RETURN true;
    END IF;
    RETURN (SELECT bucket = ANY (buckets) FROM pilotfish.map);
END $$;

-- The caller validates the constraint, which does not block queries. Returns whether the partition needs one.
CREATE OR REPLACE FUNCTION pilotfish.hide_unless_owned(part regclass) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    refers_to_nothing text := (
        SELECT string_agg(format('%I IS NULL', (pilotfish.column_names(part, conkey))[1]), ' AND ')
        FROM pg_constraint JOIN pilotfish.distributed() ON relid = confrelid WHERE conrelid = part AND key = '');
BEGIN
    IF refers_to_nothing IS NOT NULL THEN
        EXECUTE format('ALTER TABLE %s ADD CONSTRAINT "!pilotfish moving" CHECK (%s OR pilotfish.shows_bucket(%s)) NOT VALID',
            part, refers_to_nothing, substring(part::text FROM '(\d+)"?$'));
    END IF;
    RETURN refers_to_nothing IS NOT NULL;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.reject_write_to_copy() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the statement would change the unfinished copy of a bucket that is moving'
        USING ERRCODE = '55006', HINT = 'Retry after the move, or with constraint_exclusion at its default.';
END $$;

-- Refuses any cascade that still reaches the target's partition, and keeps replication from firing the triggers that are enabled for replicas.
CREATE OR REPLACE FUNCTION pilotfish.protect_copy(part regclass) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.run_all(ARRAY(
        SELECT format('ALTER TABLE %s DISABLE TRIGGER %I', part, tgname) FROM pg_trigger
            WHERE tgrelid = part AND tgenabled IN ('A', 'R') AND NOT tgisinternal
        UNION ALL SELECT format('CREATE TRIGGER "!pilotfish moving" BEFORE INSERT OR UPDATE OR DELETE ON %s '
            'FOR EACH ROW WHEN (pg_trigger_depth() > 0) EXECUTE FUNCTION pilotfish.reject_write_to_copy()', part)))
$$;

-- Undoes both, for all partitions of this shard.
CREATE OR REPLACE FUNCTION pilotfish.release_moving_partitions() RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.run_all(ARRAY(
        SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint WHERE conname = '!pilotfish moving'
        UNION ALL SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger WHERE tgname = '!pilotfish moving'
        UNION ALL SELECT format('ALTER TABLE %s ENABLE %s TRIGGER %I',
                own.tgrelid::regclass, CASE parent.tgenabled WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END, own.tgname)
            FROM pg_trigger own JOIN pg_trigger parent ON parent.oid = own.tgparentid JOIN pilotfish.distributed() ON relid = parent.tgrelid
            WHERE own.tgenabled = 'D' AND parent.tgenabled IN ('A', 'R')))
$$;
