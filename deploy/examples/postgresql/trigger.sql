-- Lets tables tell relay.py of their changes. It needs PostgreSQL 14 or newer, and no superuser. Load it into a database,
-- again if you like, and then:
--
--   GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA overlay_relay TO the_role_of_the_relay;
--   CALL overlay_add_triggers(topic => 'prices', target => 'products', key_column => 'name');
--
-- A trigger writes each changed row's keys to an outbox, with the id of its transaction. A relay reads the transactions
-- that its new snapshot sees and its previous one did not. Reading deletes nothing, so several relays can run.
--
-- Before each heartbeat, a relay has invalidated every earlier commit, because one of these holds for the commit:
--
-- 1. Its keys are in the outbox. They became visible with the commit, so exactly one read returns them.
-- 2. It found no lease and wrote no keys, or a crash has emptied the outbox. Then it either ended before the relay's first
--    clear, or the relay's first snapshot lists it as running. The relay clears again when such a transaction ends.
-- 3. Its keys were pruned, which happens at least 15 s after the commit. A relay that has paused for 10 s begins anew.
-- 4. It fired no trigger, like TRUNCATE and other DDL. That changes the topic's version, for which the relay clears.

---- Tables

-- Even with IF NOT EXISTS, CREATE SCHEMA would need a permission, and CREATE INDEX would block all writers.
DO $$ BEGIN
    IF to_regnamespace('overlay_relay') IS NULL THEN
        CREATE SCHEMA overlay_relay;
    END IF;
    IF to_regclass('overlay_relay.outbox') IS NULL THEN
        -- A NULL among the keys stands for all keys. Truncation by VACUUM would block the writers.
        CREATE UNLOGGED TABLE overlay_relay.outbox (
            xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
            topic text NOT NULL,
            keys text[] NOT NULL
        ) WITH (vacuum_truncate = off);
        CREATE INDEX ON overlay_relay.outbox (xid);
    END IF;
END $$;

-- The Unix time until which triggers write to the outbox. Unlike a row, a sequence shows its last value to old snapshots.
CREATE SEQUENCE IF NOT EXISTS overlay_relay.lease;

-- How far pruning has come, in a single row. Each xid8 stands for all transactions with a lower id.
CREATE UNLOGGED TABLE IF NOT EXISTS overlay_relay.pruning (
    is_single boolean PRIMARY KEY DEFAULT true,
    pruned xid8 NOT NULL DEFAULT '0',   -- These have no rows in the outbox any more.
    prunable xid8 NOT NULL DEFAULT '0', -- These had ended 15 s before noted_at.
    ended xid8 NOT NULL DEFAULT '0',    -- These had ended at noted_at.
    noted_at timestamptz NOT NULL DEFAULT '-infinity'
);

-- The tables of each topic. A trigger follows a renamed table, so only the name shows that another has taken its place.
CREATE TABLE IF NOT EXISTS overlay_relay.sources (
    topic text,
    schema_name name,
    table_name name,
    owner_name name NOT NULL,
    keys jsonb NOT NULL, -- Each key's expression, and the columns that it reads.
    clears boolean NOT NULL,
    function_name name NOT NULL,
    PRIMARY KEY (topic, schema_name, table_name)
);

---- Adding and removing triggers

-- A table with its partitions and children. `link` changes when one is attached, or begins to be detached.
CREATE OR REPLACE FUNCTION overlay_relay.tree(root oid) RETURNS TABLE (id oid, link text) LANGUAGE sql STABLE AS $$
    WITH RECURSIVE tree (id, link) AS (
        SELECT root, ''
        UNION
        SELECT inhrelid, concat(i.xmin, inhdetachpending) FROM pg_catalog.pg_inherits AS i JOIN tree ON inhparent = id
    )
    SELECT id, link FROM tree
$$;

-- The triggers of version 0.12, which only a relay of that version hears. Each partition has two.
CREATE OR REPLACE VIEW overlay_relay.notifying_triggers AS
    SELECT tgrelid, tgname, substring(tgname FROM '^overlay\.(.*)\.[a-z]+$') COLLATE "default" AS topic,
           convert_from(decode(split_part(encode(tgargs, 'escape'), '\000', 2), 'escape'), getdatabaseencoding()) AS key_column
    FROM pg_proc
    JOIN pg_depend ON refclassid = 'pg_proc'::regclass AND refobjid = pg_proc.oid AND classid = 'pg_trigger'::regclass
    JOIN pg_trigger ON pg_trigger.oid = objid
    JOIN pg_class ON pg_class.oid = tgrelid
    WHERE proname = 'overlay_notify' AND tgname LIKE 'overlay.%' AND relpersistence <> 't';

-- Checks a key's expression, and returns the columns that it reads.
CREATE OR REPLACE FUNCTION overlay_relay.columns_of(target regclass, key text) RETURNS name[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    columns name[];
BEGIN
    columns := ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = target AND attnum > 0 AND quote_ident(attname) = key);
    IF cardinality(columns) > 0 THEN
        RETURN columns;
    END IF;
    -- A constraint has the rules that a key needs: it sees one row, and can't have a subquery.
    EXECUTE format('CREATE TEMPORARY TABLE overlay_key (LIKE %s, CHECK ((%s)::text IS NULL))', target, key);
    columns := ARRAY(
        SELECT attname
        FROM pg_constraint CROSS JOIN unnest(conkey) AS number
        LEFT JOIN pg_attribute ON attrelid = conrelid AND attnum = number AND attnum > 0
        WHERE conrelid = 'pg_temp.overlay_key'::regclass AND contype = 'c');
    DROP TABLE pg_temp.overlay_key;
    IF cardinality(columns) = 0 OR array_position(columns, NULL) IS NOT NULL THEN
        RAISE 'it must read ordinary columns';
    END IF;
    RETURN columns;
EXCEPTION WHEN OTHERS THEN
    RAISE '% is no key for %: %', key, target, SQLERRM USING HINT =
        'A key is an expression over one row, whose own functions are named with their schema. '
        'For a table that lacks the key, pass clear => true.';
END $$;

-- The code of a table's trigger. Since it names single columns, it needs no planning, and unpacks no large value.
CREATE OR REPLACE FUNCTION overlay_relay.trigger_body(source overlay_relay.sources, target oid) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
DECLARE
    max_rows int := CASE WHEN source.clears THEN 0 ELSE 5000 END;
    -- This setting counts a transaction's rows. A rollback to a savepoint takes it back together with them.
    counter text := 'overlay.rows_' || left(encode(sha256(convert_to(source.topic, 'UTF8')), 'hex'), 16);
    keys text;
BEGIN
    SELECT string_agg(
        CASE WHEN key = quote_ident(columns ->> 0) THEN format('%s.%s::text', side, key)
        ELSE format('CASE WHEN TG_OP <> %L THEN (SELECT (%s)::text FROM (SELECT %s) AS overlay_key) END', absent_in, key, fields)
        END, ', ' ORDER BY key, side)
    INTO keys
    FROM jsonb_each(source.keys) AS entry (key, columns)
    CROSS JOIN (VALUES ('OLD', 'INSERT'), ('NEW', 'DELETE')) AS sides (side, absent_in)
    CROSS JOIN LATERAL (SELECT string_agg(format('%s.%I', side, c), ', ') AS fields FROM jsonb_array_elements_text(columns) AS c) AS f;

    RETURN format($body$
#variable_conflict use_column
BEGIN
    IF current_setting(%1$L, true) = 'done' THEN
        RETURN NULL;
    END IF;
    DECLARE
        row_keys text[];
    BEGIN
        IF set_config(%1$L, (concat('0', current_setting(%1$L, true))::int + 1)::text, true)::int <= %2$s THEN
            BEGIN
                -- A regclass makes open sessions plan this again when a column's type changes. The name survives a dump
                -- and restore, but needs USAGE of the schema. With an outdated oid, such a session fails here and clears.
                IF has_schema_privilege(%6$L, 'USAGE') THEN
                    row_keys := CASE WHEN %3$L::regclass IS NOT NULL THEN array_remove(ARRAY[%4$s]::text[], NULL) END;
                ELSE
                    row_keys := CASE WHEN %7$L::regclass IS NOT NULL THEN array_remove(ARRAY[%4$s]::text[], NULL) END;
                END IF;
            EXCEPTION WHEN OTHERS THEN
                RAISE WARNING 'emptying the caches of the topic %%, because a key of %% has failed: %%', %5$L, %3$L, SQLERRM
                    USING HINT = 'If its column was renamed or dropped, call overlay_remove_triggers, and then '
                        'overlay_add_triggers with all keys of the table, in one transaction.';
            END;
        END IF;
        INSERT INTO overlay_relay.outbox (topic, keys) SELECT %5$L, coalesce(row_keys, '{NULL}')
        FROM overlay_relay.lease WHERE last_value > date_part('epoch', clock_timestamp());
        IF row_keys IS NULL OR NOT FOUND THEN
            PERFORM set_config(%1$L, 'done', true);
        END IF;
        RETURN NULL;
    END;
END $body$, counter, max_rows, format('%I.%I', source.schema_name, source.table_name), keys, source.topic,
        source.schema_name, target);
END $function$;

-- Stores a source and creates its trigger's function, or with `is_removed` deletes the source. It acts for the table's owner,
-- who needs no rights in this schema. That is safe, because the function runs with the rights of whoever writes to the table.
CREATE OR REPLACE FUNCTION overlay_relay.store(source overlay_relay.sources, is_removed boolean) RETURNS name
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    previous overlay_relay.sources;
    target record;
    body text;
BEGIN
    SELECT c.oid, relpersistence, pg_get_userbyid(relowner) AS owner_name INTO target
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
    WHERE (nspname, relname) = (source.schema_name, source.table_name) AND relkind IN ('r', 'p');
    -- Any role may create such a table. Once it is gone, no relay would vouch for the topic.
    IF target.relpersistence = 't' THEN
        RAISE 'the temporary table % cannot have triggers for a topic', source.table_name;
    END IF;
    SELECT * INTO previous FROM overlay_relay.sources
    WHERE (topic, schema_name, table_name) = (source.topic, source.schema_name, source.table_name);
    source.owner_name := coalesce(target.owner_name, CASE WHEN is_removed THEN previous.owner_name END);
    body := overlay_relay.trigger_body(source, target.oid);
    -- The function is named after a hash of its code, so no call can change the code that an existing trigger runs.
    source.function_name := 'record_' || left(encode(sha256(convert_to(body, 'UTF8')), 'hex'), 32);

    -- A repeated call changes nothing here, so a job may make it through a SECURITY DEFINER procedure of the owner.
    IF NOT is_removed AND source = previous AND to_regproc('overlay_relay.' || source.function_name) IS NOT NULL THEN
        RETURN source.function_name;
    END IF;
    -- In this function, current_user is the role that has loaded this file. Only session_user tells who calls.
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname IN (source.owner_name, current_user) AND pg_has_role(session_user, oid, 'MEMBER')) THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('must be logged in as the owner of table %I, or as a member of that role', source.table_name);
    END IF;

    DELETE FROM overlay_relay.sources WHERE (topic, schema_name, table_name) = (source.topic, source.schema_name, source.table_name);
    IF NOT is_removed THEN
        EXECUTE format(
            'CREATE OR REPLACE FUNCTION overlay_relay.%I() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS %L',
            source.function_name, body);
        EXECUTE format('GRANT EXECUTE ON FUNCTION overlay_relay.%I TO PUBLIC', source.function_name);
        INSERT INTO overlay_relay.sources VALUES (source.*);
    END IF;
    RETURN source.function_name;
END $$;

-- Drops a trigger's function, with the triggers that still run it, unless a source has it.
CREATE OR REPLACE FUNCTION overlay_relay.drop_unused(candidate name) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
BEGIN
    -- A snapshot that precedes a source lacks its function too, so look for both in one query.
    IF candidate ^@ 'record_' AND EXISTS (
        SELECT FROM pg_proc WHERE (pronamespace, proname) = ('overlay_relay'::regnamespace, candidate)
            AND NOT EXISTS (SELECT FROM overlay_relay.sources WHERE function_name = candidate))
    THEN
        EXECUTE format('DROP FUNCTION overlay_relay.%I CASCADE', candidate);
    END IF;
END $$;

-- Beside the procedure of version 0.12, each call would be ambiguous.
DO $$ BEGIN
    IF to_regprocedure('overlay_add_triggers(text, regclass, name)') IS NOT NULL THEN
        DROP PROCEDURE overlay_add_triggers(text, regclass, name);
    END IF;
END $$;

-- Makes changes of a table invalidate keys of a topic: a column, expressions over the row, or with `clear` all keys.
-- Calls for the same topic and table add up.
CREATE OR REPLACE PROCEDURE overlay_add_triggers(
    topic text, target regclass, key_column name DEFAULT NULL, keys text[] DEFAULT '{}', clear boolean DEFAULT false)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    trigger_name text := 'overlay.' || topic || '.rows';
    parts oid[] := ARRAY(SELECT id FROM overlay_relay.tree(target));
    source overlay_relay.sources;
    previous_function name;
    found_row record;
BEGIN
    -- The trigger is named after the topic, and a name has at most 63 bytes.
    IF topic IS NULL OR octet_length(topic) NOT BETWEEN 1 AND 46 OR topic ~ '[*[:cntrl:]]' THEN
        RAISE 'the topic must have 1 to 46 bytes, and no * or control character';
    END IF;
    IF key_column IS NULL AND coalesce(cardinality(keys), 0) = 0 AND clear IS NOT TRUE THEN
        RAISE 'pass key_column, keys, or clear => true';
    END IF;
    FOR found_row IN SELECT oid::regclass FROM pg_class WHERE oid = ANY (parts) AND (relkind NOT IN ('r', 'p') OR relpersistence = 't') LOOP
        RAISE 'triggers cannot see all changes of %, which is no ordinary table', found_row.oid
            USING HINT = 'Foreign and temporary tables cannot be covered. For a view, add triggers to the tables that it reads.';
    END LOOP;
    -- Dropping a trigger needs the stronger lock. Taking it later would deadlock with a transaction that reads and then writes.
    IF EXISTS (SELECT FROM overlay_relay.notifying_triggers AS t WHERE t.topic = topic AND tgrelid = ANY (parts)) THEN
        EXECUTE format('LOCK %s IN ACCESS EXCLUSIVE MODE', target);
    ELSE
        EXECUTE format('LOCK %s IN SHARE ROW EXCLUSIVE MODE', target);
    END IF;
    FOR found_row IN
        SELECT c.oid::regclass FROM overlay_relay.sources AS s
        JOIN pg_namespace AS n ON nspname = s.schema_name JOIN pg_class AS c ON (relnamespace, relname) = (n.oid, s.table_name)
        WHERE s.topic = topic AND c.oid <> target AND parts && ARRAY(SELECT id FROM overlay_relay.tree(c.oid))
    LOOP
        RAISE '% shares rows with %, which has triggers for this topic: use only the parent', target, found_row.oid;
    END LOOP;

    -- Add the keys to those of earlier calls.
    SELECT topic, nspname, relname, NULL, coalesce(s.keys, '{}'), clear IS TRUE OR s.clears IS TRUE, s.function_name INTO source
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
    LEFT JOIN overlay_relay.sources AS s ON (s.topic, s.schema_name, s.table_name) = (topic, nspname, relname)
    WHERE c.oid = target;
    previous_function := source.function_name;
    FOR found_row IN SELECT * FROM overlay_relay.notifying_triggers AS t WHERE t.topic = topic AND tgrelid = ANY (parts) LOOP
        IF found_row.key_column <> '' THEN
            source.keys := source.keys || jsonb_build_object(quote_ident(found_row.key_column), ARRAY[found_row.key_column]);
        END IF;
        EXECUTE format('DROP TRIGGER %I ON %s', found_row.tgname, found_row.tgrelid::regclass);
    END LOOP;
    source.keys := source.keys || (
        SELECT coalesce(jsonb_object_agg(key, overlay_relay.columns_of(target, key)), '{}')
        FROM unnest(keys || quote_ident(key_column)) AS key WHERE NOT source.keys ? key);
    FOR found_row IN SELECT overlay_relay.virtual_columns(target, source.keys) AS name LOOP
        RAISE 'triggers cannot read the virtual column %: pass its expression in keys, or make it STORED', found_row.name;
    END LOOP;
    source.function_name := overlay_relay.store(source, is_removed => false);

    -- Partitions inherit the trigger, future ones too. Other children don't.
    FOR found_row IN SELECT oid::regclass FROM pg_class WHERE oid = ANY (parts) AND (oid = target OR NOT relispartition) LOOP
        EXECUTE format(
            'CREATE OR REPLACE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION overlay_relay.%I()',
            trigger_name, found_row.oid, source.function_name);
    END LOOP;
    -- Other triggers don't fire for logical replication, or with session_replication_role = replica.
    FOR found_row IN SELECT unnest(parts)::regclass AS part LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', found_row.part, trigger_name);
    END LOOP;
    -- No trigger of this table runs it any more, so dropping it needs no stronger lock.
    PERFORM overlay_relay.drop_unused(previous_function);
END $$;

-- Removes a table from a topic, with its triggers and all its keys. The table may have been renamed or dropped.
CREATE OR REPLACE PROCEDURE overlay_remove_triggers(topic text, target text) LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    source overlay_relay.sources;
    parent regclass;
BEGIN
    SELECT * INTO source FROM overlay_relay.sources AS s
    WHERE s.topic = topic AND (
        parse_ident(target)::name[] = ARRAY[schema_name, table_name]
        OR parse_ident(target)::name[] = ARRAY[table_name] AND schema_name = ANY (current_schemas(false)))
    ORDER BY array_position(current_schemas(false), schema_name);
    IF NOT FOUND THEN
        RAISE 'the topic % has no table %: see overlay_relay.sources', topic, target;
    END IF;
    -- Queries lock a parent before its partitions, and DROP would lock it after them. The role that has loaded this file
    -- may lack the rights for LOCK.
    FOR parent IN
        SELECT tgrelid FROM pg_trigger JOIN pg_class AS c ON c.oid = tgrelid
        WHERE tgfoid = to_regproc(format('overlay_relay.%I', source.function_name)) AND tgparentid = 0
            AND pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'USAGE')
        ORDER BY EXISTS (SELECT FROM pg_inherits WHERE inhrelid = tgrelid)
    LOOP
        EXECUTE format('LOCK %s IN ACCESS EXCLUSIVE MODE', parent);
    END LOOP;
    PERFORM overlay_relay.store(source, is_removed => true);
    PERFORM overlay_relay.drop_unused(source.function_name);
END $$;

-- Since PostgreSQL 18, a generated column is virtual by default, and a trigger sees NULL in its place.
CREATE OR REPLACE FUNCTION overlay_relay.virtual_columns(target oid, keys jsonb) RETURNS SETOF name LANGUAGE sql STABLE AS $$
    SELECT attname FROM pg_catalog.pg_attribute, jsonb_each(keys) WHERE attrelid = target AND attgenerated = 'v' AND value ? attname
$$;

---- What a relay calls

-- Each topic with its tables, the reason why no relay may vouch for it, and a version that changes with the tables' DDL.
CREATE OR REPLACE FUNCTION overlay_relay.topics() RETURNS TABLE (topic text, tables oid[], fault text, version bytea)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH parts (topic, root, fault, version) AS (
        SELECT topic, root.oid,
            CASE WHEN root.oid IS NULL THEN
                format('the table %I.%I is gone: call overlay_remove_triggers', schema_name, table_name)
            WHEN part.relkind NOT IN ('r', 'p') THEN
                format('triggers cannot see all changes of %s, which is no ordinary table', id::regclass)
            WHEN (tgenabled, proname) IS DISTINCT FROM ('A', function_name) THEN
                format('the table %s lacks an enabled trigger: call overlay_add_triggers', id::regclass)
            WHEN id = root.oid AND EXISTS (SELECT FROM overlay_relay.virtual_columns(id, keys)) THEN
                format('a key of the table %s reads a virtual column: make it STORED', id::regclass)
            END,
            -- TRUNCATE and rewrites change the file node. A row's xmin changes even if its old values are restored.
            concat_ws(':', id, link, part.relfilenode, t.xmin, CASE WHEN id = root.oid THEN
                ARRAY(SELECT xmin FROM pg_attribute WHERE attrelid = id AND attnum > 0 ORDER BY attnum) END)
        FROM overlay_relay.sources
        LEFT JOIN pg_namespace AS n ON nspname = schema_name
        LEFT JOIN pg_class AS root ON (root.relnamespace, root.relname) = (n.oid, table_name)
        CROSS JOIN overlay_relay.tree(root.oid)
        -- OFFSET makes these look-ups in an index, however large the catalogue is.
        LEFT JOIN LATERAL (SELECT relkind, relfilenode FROM pg_class WHERE oid = id OFFSET 0) AS part ON true
        LEFT JOIN LATERAL (
            SELECT pg_trigger.xmin, tgenabled, proname FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
            WHERE tgrelid = id AND tgname = ('overlay.' || topic || '.rows')::name OFFSET 0) AS t ON true
        UNION ALL
        SELECT topic, tgrelid, format('the table %s has triggers of version 0.12: call overlay_add_triggers', tgrelid::regclass), ''
        FROM overlay_relay.notifying_triggers
        WHERE topic IS NOT NULL
    )
    SELECT topic, array_agg(DISTINCT root), min(fault),
        -- Somebody may have truncated the outbox, too.
        sha256(convert_to(concat(pg_relation_filenode('overlay_relay.outbox'), string_agg(version, ',' ORDER BY version)), 'UTF8'))
    FROM parts GROUP BY topic;
END $$;

-- The keys that were committed after the snapshot `since`. NULL replaces those of a topic that would exceed 256 KiB.
--
-- The statistics may call the outbox empty while an old snapshot keeps millions of dead rows in it. So this function and
-- the next use only the index, and always with a lower bound.
CREATE OR REPLACE FUNCTION overlay_relay.read(since pg_snapshot, topics text[]) RETURNS TABLE (topic text, key text)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    present pg_snapshot := pg_current_snapshot();
    have_ended xid8[] := ARRAY(SELECT id FROM pg_snapshot_xip(since) AS id WHERE pg_visible_in_snapshot(id, present));
BEGIN
    RETURN QUERY
    WITH changes AS (
        SELECT topic, keys FROM overlay_relay.outbox WHERE xid >= pg_snapshot_xmax(since) AND xid < pg_snapshot_xmax(present)
        UNION ALL
        SELECT topic, keys FROM overlay_relay.outbox WHERE xid = ANY (have_ended)
    ), distinct_keys AS (
        SELECT DISTINCT topic, unnest(keys) AS key FROM changes WHERE topic = ANY (topics)
    )
    SELECT DISTINCT topic, CASE WHEN sum(octet_length(to_json(key)::text) + 1) OVER (PARTITION BY topic) < 256 << 10 THEN key END
    FROM distinct_keys;
END $$;

-- Renews the lease for a minute, and prunes the outbox. Since one call does both, not even a relay that keeps failing
-- fills the outbox. Returns whether more is left to prune.
CREATE OR REPLACE FUNCTION overlay_relay.renew() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    batch constant int := 50000;
    oldest_running xid8;
    state overlay_relay.pruning;
    deleted bigint;
    last_deleted xid8;
BEGIN
    PERFORM setval('overlay_relay.lease', date_part('epoch', clock_timestamp())::bigint + 60);
    INSERT INTO overlay_relay.pruning SELECT WHERE NOT EXISTS (SELECT FROM overlay_relay.pruning WHERE is_single) ON CONFLICT DO NOTHING;
    SELECT * INTO state FROM overlay_relay.pruning WHERE is_single FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false; -- Another relay is pruning.
    END IF;

    oldest_running := pg_snapshot_xmin(pg_current_snapshot());
    IF state.ended > oldest_running OR state.noted_at > clock_timestamp() THEN
        -- The row was restored from another server, or the clock was set back.
        DELETE FROM overlay_relay.pruning WHERE is_single;
        RETURN false;
    ELSIF state.noted_at < clock_timestamp() - interval '15 s' THEN
        UPDATE overlay_relay.pruning SET prunable = ended, ended = oldest_running, noted_at = clock_timestamp()
        WHERE is_single RETURNING * INTO state;
    END IF;
    IF state.pruned = state.prunable THEN
        RETURN false;
    END IF;

    WITH rows AS (
        DELETE FROM overlay_relay.outbox WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM overlay_relay.outbox WHERE xid >= state.pruned AND xid < state.prunable ORDER BY xid LIMIT batch))
        RETURNING xid
    )
    SELECT count(*), (array_agg(xid ORDER BY xid DESC))[1] INTO deleted, last_deleted FROM rows;
    UPDATE overlay_relay.pruning SET pruned = CASE WHEN deleted = batch THEN last_deleted ELSE prunable END WHERE is_single;
    RETURN deleted = batch;
END $$;

---- Permissions: every role may add to the outbox, but only relays may read it.

-- The first load takes back what ALTER DEFAULT PRIVILEGES has granted. Later ones, which find the grant of INSERT below, keep
-- what was granted on purpose.
DO $$
DECLARE
    granted record;
BEGIN
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'overlay_relay.outbox'::regclass AND attacl IS NOT NULL) THEN
        RETURN;
    END IF;
    FOR granted IN
        SELECT DISTINCT object, CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END AS role_name
        FROM (
            SELECT 'SCHEMA overlay_relay', oid, nspowner, nspacl FROM pg_namespace
            UNION ALL SELECT 'TABLE ' || oid::regclass, relnamespace, relowner, relacl FROM pg_class
            UNION ALL SELECT 'ROUTINE ' || oid::regprocedure, pronamespace, proowner, proacl FROM pg_proc
        ) AS objects (object, schema_id, owner_id, acl), aclexplode(acl)
        WHERE schema_id = 'overlay_relay'::regnamespace AND pg_get_userbyid(owner_id) = current_user AND grantee <> owner_id
    LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', granted.object, granted.role_name);
    END LOOP;
END $$;

GRANT USAGE ON SCHEMA overlay_relay TO PUBLIC;
GRANT INSERT (topic, keys) ON overlay_relay.outbox TO PUBLIC;
GRANT SELECT ON overlay_relay.lease, overlay_relay.sources, overlay_relay.notifying_triggers TO PUBLIC;
GRANT EXECUTE ON ROUTINE overlay_add_triggers, overlay_remove_triggers, overlay_relay.tree, overlay_relay.columns_of,
    overlay_relay.virtual_columns, overlay_relay.store, overlay_relay.drop_unused TO PUBLIC;
REVOKE EXECUTE ON FUNCTION overlay_relay.topics, overlay_relay.read, overlay_relay.renew FROM PUBLIC;
