-- Lets tables tell relay.py of their changes. It needs PostgreSQL 14 or newer. Load it once into a database, and then:
--
--   CALL overlay_add_triggers(topic => 'prices', target => 'products', key_column => 'name');
--
-- The channel of a topic is "overlay.TOPIC". A payload is "key:KEY", "clear", or a relay's own "probe:RANDOM".

-- The trigger. Its arguments are the channel and the key's column.
CREATE OR REPLACE FUNCTION overlay_notify() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    keys text[];
    key text;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        PERFORM pg_notify(TG_ARGV[0], 'clear');
        RETURN NULL;
    END IF;
    -- An update may change the key. If it doesn't, PostgreSQL folds the two notifications into one.
    EXECUTE format('SELECT ARRAY[($1).%1$I::text, ($2).%1$I::text]', TG_ARGV[1]) INTO keys USING OLD, NEW;
    FOREACH key IN ARRAY array_remove(keys, NULL) LOOP
        -- A payload must have under 8,000 bytes.
        PERFORM pg_notify(TG_ARGV[0], CASE WHEN octet_length(key) < 7990 THEN 'key:' || key ELSE 'clear' END);
    END LOOP;
    RETURN NULL;
END $$;

-- The tables that store the rows of a table: itself, or its partitions and children.
CREATE OR REPLACE FUNCTION overlay_tables(target regclass) RETURNS SETOF regclass LANGUAGE sql STABLE AS $$
    WITH RECURSIVE tree(id) AS (
        SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = id
    )
    SELECT id::regclass FROM tree JOIN pg_class ON pg_class.oid = id WHERE relkind <> 'p'
$$;

-- Adds the triggers for a topic to a table. Call it again after you add a partition, or rename the key's column.
CREATE OR REPLACE PROCEDURE overlay_add_triggers(topic text, target regclass, key_column name) LANGUAGE plpgsql AS $$
DECLARE
    channel text := 'overlay.' || topic;
    part regclass;
BEGIN
    -- The triggers are named after the channel, and a name has at most 63 bytes.
    IF octet_length(topic) > 46 THEN
        RAISE 'the topic has more than 46 bytes: choose a shorter one';
    END IF;
    -- With a wrong column, this fails now. Otherwise every write would.
    EXECUTE format('SELECT (NULL::%s).%I', target, key_column);
    -- Since PostgreSQL 18, a generated column is virtual by default, and a trigger sees NULL in its place.
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attname = key_column AND attgenerated = 'v') THEN
        RAISE 'triggers cannot read the virtual column %: define it as GENERATED ALWAYS AS (...) STORED', key_column;
    END IF;
    FOR part IN SELECT overlay_tables(target) LOOP
        EXECUTE format(
            'CREATE OR REPLACE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION overlay_notify(%L, %L)',
            channel || '.rows', part, channel, key_column);
        EXECUTE format(
            'CREATE OR REPLACE TRIGGER %I AFTER TRUNCATE ON %s EXECUTE FUNCTION overlay_notify(%L)',
            channel || '.truncate', part, channel);
        -- Other triggers don't fire for logical replication, or with session_replication_role = replica.
        EXECUTE format(
            'ALTER TABLE %s ENABLE ALWAYS TRIGGER %I, ENABLE ALWAYS TRIGGER %I',
            part, channel || '.rows', channel || '.truncate');
    END LOOP;
END $$;

-- Fails unless all triggers are enabled. The result changes whenever one of them was altered, even if only for a moment.
CREATE OR REPLACE FUNCTION overlay_check_triggers(topic text, targets regclass[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    lacking regclass;
    version text;
BEGIN
    SELECT (array_agg(part) FILTER (WHERE tgenabled IS DISTINCT FROM 'A'))[1],
           string_agg(pg_trigger.oid || ':' || pg_trigger.xmin, ',' ORDER BY pg_trigger.oid)
    INTO lacking, version
    FROM unnest(targets) AS target
    CROSS JOIN overlay_tables(target) AS part
    CROSS JOIN unnest(ARRAY['.rows', '.truncate']) AS suffix
    LEFT JOIN pg_trigger ON tgrelid = part AND tgname = 'overlay.' || topic || suffix;
    IF lacking IS NOT NULL THEN
        RAISE 'the table % lacks an enabled trigger for the topic %: call overlay_add_triggers', lacking, topic;
    END IF;
    RETURN coalesce(version, '');
END $$;
