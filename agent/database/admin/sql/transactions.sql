-- Two-phase commit, and other support for statements and transactions that use several shards.

-- A transaction's prepared parts commit if and only if its row is here. The row is inserted before any shard prepares.
CREATE TABLE IF NOT EXISTS pilotfish.decisions (id text PRIMARY KEY, login name NOT NULL);

CREATE OR REPLACE FUNCTION pilotfish.decide(id text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(1885957222, 4);
    INSERT INTO pilotfish.decisions VALUES (id, session_user);
    -- If the router freezes, the server aborts the transaction, which lets others roll the prepared parts back.
    PERFORM set_config('idle_in_transaction_session_timeout', '30s', true);
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Whether a transaction committed, or NULL while it is undecided: an insert of the same id waits for the open transaction.
CREATE OR REPLACE FUNCTION pilotfish.outcome(id text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '20ms' AS $$
BEGIN
    INSERT INTO pilotfish.decisions VALUES (id, session_user);
    RAISE no_data_found;
EXCEPTION
    WHEN unique_violation THEN RETURN true;
    -- A failover can bring back a prepared part whose decision row was deleted when it had committed.
    WHEN no_data_found THEN RETURN EXISTS (SELECT FROM pilotfish.receipts r WHERE r.id = outcome.id);
    WHEN lock_not_available THEN RETURN NULL;
END $$;

-- Deletes the caller's decisions `finished`, and returns some of the rest. The administrator, who owns the function, may delete all.
-- The supervisor deletes receipts much sooner; this bounds them if none runs.
CREATE OR REPLACE FUNCTION pilotfish.forget(finished json) RETURNS json LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT pilotfish.prune_receipts('1 day');
    DELETE FROM pilotfish.decisions WHERE id IN (
        SELECT id FROM pilotfish.decisions WHERE id IN (SELECT json_array_elements_text(finished))
        AND (pg_has_role(session_user, current_user, 'USAGE') OR pg_has_role(session_user, login, 'USAGE')) FOR UPDATE SKIP LOCKED);
    SELECT coalesce(json_agg(id), '[]') FROM (
        SELECT id FROM pilotfish.decisions
        WHERE pg_has_role(session_user, current_user, 'USAGE') OR pg_has_role(session_user, login, 'USAGE') LIMIT 50000) own;
$$;

-- The commit mark, which agent/database/snapshot.py explains. Each part of a two-phase commit locks the table until it has finished,
-- and then sets the sequence, which others see at once.
CREATE TABLE IF NOT EXISTS pilotfish.committing ();
CREATE UNLOGGED SEQUENCE IF NOT EXISTS pilotfish.last_part;

CREATE OR REPLACE FUNCTION pilotfish.change_commit_mark() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    LOCK pilotfish.committing IN ROW EXCLUSIVE MODE;
    PERFORM pg_catalog.setval('pilotfish.last_part', pg_catalog.pg_current_xact_id()::text::bigint);
END $$;

CREATE OR REPLACE FUNCTION pilotfish.commit_mark(OUT mark bigint) LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT last_value INTO mark FROM pilotfish.last_part;
    LOCK pilotfish.committing IN SHARE MODE NOWAIT;
    RAISE no_data_found;  -- releases the lock
EXCEPTION
    WHEN no_data_found THEN
    WHEN lock_not_available THEN  -- ANALYZE and VACUUM lock the table too, in another mode
        IF EXISTS (SELECT FROM pg_locks WHERE (relation, mode) = ('pilotfish.committing'::regclass::oid, 'RowExclusiveLock')
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) THEN
            mark := NULL;
        END IF;
END $$;

-- A write's first or second barrier, which agent/database/cross_shard.py explains. False if the router has dismissed the write.
CREATE OR REPLACE FUNCTION pilotfish.pass_barrier(number int, OUT may_write boolean) LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
BEGIN
    RAISE INFO USING ERRCODE = 'PF001';
    PERFORM pg_advisory_xact_lock_shared(1885957223 + number, pg_backend_pid());
    may_write := pg_try_advisory_xact_lock_shared(1885957223, pg_backend_pid());
    RAISE no_data_found;  -- releases the locks
EXCEPTION WHEN no_data_found THEN
END $$;

CREATE OR REPLACE FUNCTION pilotfish.send_row(packed text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RAISE INFO USING ERRCODE = 'PF002', MESSAGE = packed;
    RETURN true;
END $$;

-- A value as text that any session reads back unchanged. Changing the settings takes time, so it does that only if they could lose something.
CREATE OR REPLACE FUNCTION pilotfish.text_with_default_settings(anyelement) RETURNS text STABLE PARALLEL SAFE LANGUAGE plpgsql
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3 AS $$
BEGIN
    RETURN $1::pg_catalog.text;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.exact_text(anyelement) RETURNS text STABLE PARALLEL SAFE LANGUAGE sql AS $$
    SELECT CASE WHEN pg_catalog.current_setting('extra_float_digits')::int > 0 AND pg_catalog.current_setting('DateStyle') LIKE 'ISO%'
        AND pg_catalog.current_setting('IntervalStyle') = 'postgres' THEN $1::pg_catalog.text ELSE pilotfish.text_with_default_settings($1) END
$$;

-- Replaces pg_advisory_unlock_all in routed statements, because the connection must keep the fence lock.
CREATE OR REPLACE FUNCTION pilotfish.pg_advisory_unlock_all() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(1885957222, 3);
    PERFORM pg_advisory_unlock_all();
    PERFORM pg_advisory_lock_shared(1885957222, 3);
END $$;

-- A transaction that has called pg_notify cannot be prepared. Away from the home shard, functions queue their notifications here.
CREATE UNLOGGED TABLE IF NOT EXISTS pilotfish.notifications (
    transaction xid8, number bigint GENERATED ALWAYS AS IDENTITY, channel text, payload text, PRIMARY KEY (transaction, number)
);

CREATE OR REPLACE FUNCTION pilotfish.pg_notify(text, text) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO pilotfish.notifications OVERRIDING SYSTEM VALUE  -- a sequence would change the session's lastval()
    SELECT pg_current_xact_id(), coalesce(max(number), 0) + 1, $1, $2 FROM pilotfish.notifications WHERE transaction = pg_current_xact_id()
$$;

CREATE OR REPLACE FUNCTION pilotfish.send_notification() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM pilotfish.notifications WHERE (transaction, number) = (NEW.transaction, NEW.number);
    IF FOUND THEN
        PERFORM pg_notify(NEW.channel, NEW.payload);
    END IF;
    RETURN NULL;
END $$;

DO $$BEGIN
    CREATE CONSTRAINT TRIGGER send AFTER INSERT ON pilotfish.notifications INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION pilotfish.send_notification();
EXCEPTION WHEN duplicate_object THEN
END $$;

-- Returns a statement that sends the queued notifications, for the router to run after the commit.
CREATE OR REPLACE FUNCTION pilotfish.take_notifications() RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH taken AS (DELETE FROM pilotfish.notifications WHERE transaction = pg_current_xact_id_if_assigned() RETURNING *)
    SELECT 'SELECT count(pg_catalog.pg_notify(c, p)) FROM (VALUES ' || string_agg(format('(%L, %L)', channel, payload), ', ' ORDER BY number)
        || ') queued (c, p)' FROM taken
$$;

-- Rows that a cross-shard query gathered, if they are too many for one parameter. Only the router knows the token.
CREATE UNLOGGED TABLE IF NOT EXISTS pilotfish.spilled (token text NOT NULL, created_at timestamptz NOT NULL DEFAULT now(), rows text[]);
CREATE INDEX IF NOT EXISTS spilled_token ON pilotfish.spilled (token);

CREATE OR REPLACE FUNCTION pilotfish.spill(text, text[]) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO pilotfish.spilled (token, rows) VALUES ($1, $2)
$$;

CREATE OR REPLACE FUNCTION pilotfish.spilled_rows(text) RETURNS SETOF text
STABLE ROWS 100000 LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT unnest(rows) FROM (SELECT rows FROM pilotfish.spilled WHERE token = $1 ORDER BY created_at) parts
$$;

-- The same, but it fails unless all `parts` are there: another statement deletes those that are a day old.
CREATE OR REPLACE FUNCTION pilotfish.spilled_rows(token text, parts int) RETURNS SETOF text
STABLE ROWS 100000 LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF parts <> (SELECT count(*) FROM pilotfish.spilled s WHERE s.token = spilled_rows.token) THEN
        RAISE 'the rows that the statement gathered have expired' USING ERRCODE = '40001', HINT = 'Retry the transaction.';
    END IF;
    RETURN QUERY SELECT pilotfish.spilled_rows(token);
END $$;

-- The same for a write that has passed its barriers. The function is volatile, because the rows are newer than the write's snapshot.
CREATE OR REPLACE FUNCTION pilotfish.shared_rows(token text, may_write boolean) RETURNS SETOF text
VOLATILE LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF may_write THEN
        IF NOT EXISTS (SELECT FROM pilotfish.spilled s WHERE s.token = shared_rows.token) THEN
            RAISE 'the rows that the statement gathered have expired' USING ERRCODE = '40001', HINT = 'Retry the transaction.';
        END IF;
        RETURN QUERY SELECT pilotfish.spilled_rows(token);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION pilotfish.unspill(text) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM pilotfish.spilled WHERE token = $1 OR created_at < now() - interval '1 day'
$$;

-- Runs LOCK statements, and returns false if one waits for `wait_ms`. With NULL, they wait as the client's own statement would.
CREATE OR REPLACE FUNCTION pilotfish.try_locks(statements text, wait_ms int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    usual text := pg_catalog.current_setting('lock_timeout');
BEGIN
    PERFORM pg_catalog.set_config('lock_timeout', coalesce(wait_ms::text, usual), true);
    EXECUTE statements;
    PERFORM pg_catalog.set_config('lock_timeout', usual, true);
    RETURN true;
EXCEPTION
    WHEN insufficient_privilege OR undefined_table THEN  -- the DDL has its own rules for these
        RETURN true;
    WHEN lock_not_available THEN
        IF wait_ms IS NULL THEN
            RAISE;
        END IF;
        RETURN false;
END $$;

-- Every SERIALIZABLE transaction that writes a reference table updates this row on every shard. See agent/database/reference_reads.py.
CREATE TABLE IF NOT EXISTS pilotfish.ticket (single boolean PRIMARY KEY DEFAULT true, number bigint NOT NULL DEFAULT 0);
INSERT INTO pilotfish.ticket DEFAULT VALUES ON CONFLICT DO NOTHING;

CREATE OR REPLACE FUNCTION pilotfish.take_ticket() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE pilotfish.ticket SET number = number + 1;
EXCEPTION WHEN serialization_failure THEN
    RAISE 'could not serialize access, because a concurrent serializable transaction has also written a reference table'
        USING ERRCODE = '40001', HINT = 'Retry the transaction.';
END $$;
