"""The two statements of a batch, as PostgreSQL functions.

A function keeps its plans and settings without any session state, so it is as fast through a transaction pooler. Its plans are made while
the tables may be empty, so each lookup is written so that only one index can serve it. A changed function needs a new name.
"""

from typing import Final

from agent.documents.storage.batches import PREFETCH_BYTES_MAX, Found

FENCED: Final = "PF001"
_SETTINGS: Final = "SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET jit = off"
_NEWEST: Final = "stamp DESC, origin DESC, sequence DESC, item DESC"
_CHECK_SERVER: Final = """
IF extract(epoch FROM pg_postmaster_start_time())::float8 <> started THEN
    RAISE 'the server has restarted or failed over';
END IF;"""


def _entries(inner: str = "") -> str:
    """Return the current document's entries among those that `inner` selects."""
    source = f"(SELECT * FROM @partition_entries WHERE {inner})" if inner else "@partition_entries"
    return f"RETURN QUERY SELECT {Found.ENTRY:d}, n, e.data FROM {source} e WHERE e.part = p AND e.collection = c AND e.document = d"


READ: Final = f"""
CREATE FUNCTION @read_batch(started float8, lookup jsonb) RETURNS TABLE (kind int, slot int, payload bytea)
LANGUAGE plpgsql STABLE {_SETTINGS} AS $$
DECLARE
    wanted jsonb; part_of jsonb; p bigint; c text COLLATE "C"; d text COLLATE "C"; n int := -1; found_document record;
BEGIN
    {_CHECK_SERVER}
    RETURN QUERY SELECT {Found.POSITION:d}, known.i::int - 1, latest.data
        FROM jsonb_array_elements(lookup->'positions') WITH ORDINALITY known (number, i),
        LATERAL (SELECT s.number, s.data FROM @positions s WHERE s.part = known.i - 1 ORDER BY s.number DESC LIMIT 1) latest
        WHERE latest.number <> known.number::bigint;
    FOR wanted IN SELECT jsonb_array_elements(lookup->'documents') LOOP
        n := n + 1; p := wanted->0; c := wanted->>1; d := wanted->>2;
        SELECT s.version, s.summary, s.size, s.events = 0 OR (wanted->3)::bigint = 0 AS whole INTO found_document
            FROM @partition_documents s WHERE s.part = p AND s.collection = c AND s.id = d ORDER BY s.id;
        CONTINUE WHEN NOT FOUND;
        kind := {Found.VERSION:d}; slot := n; payload := found_document.version; RETURN NEXT;
        CONTINUE WHEN found_document.whole AND found_document.size > {PREFETCH_BYTES_MAX};
        kind := {Found.SUMMARY:d}; payload := found_document.summary; RETURN NEXT;
        IF found_document.whole THEN
            {_entries()};
            CONTINUE;
        END IF;
        {_entries("log = (wanted->3)::bigint OFFSET 0")};
        FOR part_of IN SELECT jsonb_array_elements(wanted->4) LOOP
            IF (part_of->1)::bigint > 0 THEN
                {_entries("log = (part_of->0)::bigint ORDER BY stamp, origin, sequence, item LIMIT (part_of->1)::bigint")};
            END IF;
            IF (part_of->2)::bigint > 0 THEN
                {_entries(f"log = (part_of->0)::bigint ORDER BY {_NEWEST} LIMIT (part_of->2)::bigint")};
            END IF;
        END LOOP;
        FOR part_of IN SELECT jsonb_array_elements(wanted->5) LOOP
            {_entries("event = part_of::bigint OFFSET 0")};
        END LOOP;
        FOR part_of IN SELECT jsonb_array_elements(wanted->6) LOOP
            {_entries()} AND e.origin = part_of->>0 AND e.sequence = (part_of->1)::bigint AND e.item = (part_of->2)::bigint;
        END LOOP;
    END LOOP;
    RETURN QUERY SELECT {Found.CHANGE:d}, r.i::int - 1, s.data FROM jsonb_array_elements(lookup->'requests') WITH ORDINALITY r (v, i),
        LATERAL (SELECT x.data FROM @partition_changes x WHERE x.document = r.v->>0 AND x.request = r.v->>1 OFFSET 0) s;
END $$
"""

WRITE: Final = f"""
CREATE FUNCTION @write_batch(started float8, batch jsonb) RETURNS void LANGUAGE plpgsql {_SETTINGS} SET lock_timeout = '10s' AS $$
DECLARE
    old jsonb;
BEGIN
    {_CHECK_SERVER}
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- A position is replaced by a new row. Updates in place would slow every read while a dump holds an old snapshot.
    FOR old IN SELECT jsonb_array_elements(batch->0) LOOP
        DELETE FROM @positions WHERE part = (old->0)::bigint AND number = (old->1)::bigint;
        IF NOT FOUND THEN
            RAISE SQLSTATE '{FENCED}';
        END IF;
    END LOOP;
    INSERT INTO @positions SELECT (r->0)::bigint, (r->2)::bigint, decode(r->>3, 'base64') FROM jsonb_array_elements(batch->0) r;
    FOR old IN SELECT jsonb_array_elements(batch->1) LOOP
        DELETE FROM @partition_entries WHERE part = (old->0)::bigint AND collection = old->>1 AND document = old->>2
            AND origin = old->>3 AND sequence = (old->4)::bigint AND item = (old->5)::bigint;
    END LOOP;
    INSERT INTO @partition_entries SELECT (r->0)::bigint, r->>1, r->>2, r->>3, (r->4)::bigint, (r->5)::bigint, (r->6)::bigint,
        (r->>7)::bigint, (r->8)::bigint, r->>9, decode(r->>10, 'base64') FROM jsonb_array_elements(batch->2) r;
    INSERT INTO @partition_documents SELECT (r->0)::bigint, r->>1, r->>2, (r->3)::bigint, (r->4)::float8, (r->5)::bigint, (r->6)::bigint,
        (r->7)::bigint, decode(r->>8, 'base64'), decode(r->>9, 'base64') FROM jsonb_array_elements(batch->3) r
        ON CONFLICT (part, collection, id) DO UPDATE SET revision = excluded.revision, stored = excluded.stored,
            conflicts = excluded.conflicts, size = excluded.size, events = excluded.events, version = excluded.version,
            summary = excluded.summary;
    INSERT INTO @partition_changes SELECT (r->0)::bigint, (r->1)::bigint, r->>2, r->>3, r->>4, (r->5)::bigint, r->>6, r->>7,
        (r->8)::float8, decode(r->>9, 'base64') FROM jsonb_array_elements(batch->4) r;
END $$
"""

WRITE_TERMS: Final = f"""
CREATE FUNCTION @write_terms(batch jsonb) RETURNS void LANGUAGE plpgsql {_SETTINGS} AS $$
DECLARE
    old jsonb;
BEGIN
    FOR old IN SELECT jsonb_array_elements(batch->0) LOOP
        DELETE FROM @partition_terms WHERE document = old->>2 AND collection = old->>1;
    END LOOP;
    INSERT INTO @partition_terms SELECT (r->0)::bigint, r->>1, r->>2, (r->3)::bigint, decode(r->>4, 'base64'), decode(r->>5, 'base64')
        FROM jsonb_array_elements(batch->1) r;
END $$
"""

FUNCTIONS: Final = {"read_batch": READ, "write_batch": WRITE, "write_terms": WRITE_TERMS}
