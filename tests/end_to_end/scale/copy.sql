-- Functions that grow a host's database from a few real accounts. The copies have no objects.

CREATE SCHEMA fixture;

-- The accounts to copy, numbered from 0, and their spaces. Accounts that sign up later are not copied.
CREATE TABLE fixture.accounts AS
SELECT row_number() OVER (ORDER BY id) - 1 AS template, id, carry_space FROM subscriptions;

CREATE TABLE fixture.spaces AS
SELECT a.template, s.space, s.id FROM fixture.accounts a JOIN spaces s
    ON s.id = a.carry_space OR s.id IN (SELECT space FROM passes WHERE carry_space = a.carry_space);

CREATE FUNCTION fixture.hash(value bytea, n bigint) RETURNS bytea LANGUAGE sql IMMUTABLE
    AS 'SELECT sha256(value || int8send(n))';

-- Copies the rows `t` of `name` that `source` joins. `changes` maps columns to their new values.
CREATE FUNCTION fixture.copy(name text, source text, changes jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE (
        SELECT format('INSERT INTO %I (%s) OVERRIDING SYSTEM VALUE SELECT %s FROM %I t JOIN %s', name,
            string_agg(quote_ident(attname), ', '),
            string_agg(coalesce(changes ->> attname, 't.' || quote_ident(attname)), ', '), name, source)
        FROM pg_attribute
        WHERE attrelid = name::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    );
END $$;

-- Adds one account for each of `dids`. The copies are numbered from `first`.
CREATE FUNCTION fixture.add_accounts(first bigint, dids text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    now bigint := extract(epoch FROM now());
    by_number text := 'new_spaces c ON c.old_space = t.space';
    by_id text := 'new_spaces c ON c.old_id = t.space';
    by_account text := 'new_accounts c ON c.old_id = t.id';
    name text;
BEGIN
    CREATE TEMPORARY TABLE new_accounts ON COMMIT DROP AS
    SELECT first + i - 1 AS n, did, a.template, a.id AS old_id, a.carry_space AS old_carry_space,
        fixture.hash(a.carry_space, first + i - 1) AS carry_space
    FROM unnest(dids) WITH ORDINALITY AS given (did, i)
    JOIN fixture.accounts a ON a.template = i % (SELECT count(*) FROM fixture.accounts);

    CREATE TEMPORARY TABLE new_spaces ON COMMIT DROP AS
    SELECT n, did, s.space AS old_space, s.id AS old_id, fixture.hash(s.id, n) AS id,
        nextval(pg_get_serial_sequence('spaces', 'space')) AS space
    FROM new_accounts JOIN fixture.spaces s USING (template) ORDER BY n;
    ANALYZE new_accounts, new_spaces;

    -- The number of shards divides 256, so the eighth byte decides the shard.
    PERFORM fixture.copy('spaces', by_number, jsonb_build_object(
        'space', 'c.space', 'id', 'c.id', 'shard', 'get_byte(c.id, 7) % (SELECT shards FROM deployment)',
        'last_payer', 'c.did', 'scrubbed_at', now::text, 'needs_compaction_since', 'NULL',
        'reviewed_bytes', 't.bytes + t.file_bytes'));
    FOREACH name IN ARRAY '{constitutions, read_keys, collections, runs, accounts, notes, store_writers,
        segments, last_connections}'::text[]
    LOOP
        PERFORM fixture.copy(name, by_number, '{"space": "c.space"}');
    END LOOP;
    PERFORM fixture.copy('versions', by_number,
        '{"space": "c.space", "id": "fixture.hash(t.id, n)", "key": "substr(fixture.hash(t.key, n), 1, 16)"}');
    PERFORM fixture.copy('records', by_number,
        '{"space": "c.space", "key": "substr(fixture.hash(t.key, n), 1, 16)"}');
    PERFORM fixture.copy('space_users', by_id, '{"space": "c.id"}');
    PERFORM fixture.copy('readers', by_id, '{"space": "c.id"}');

    PERFORM fixture.copy('subscriptions', by_account, '{"id": "c.did", "carry_space": "c.carry_space"}');
    PERFORM fixture.copy('carry_spaces', 'new_accounts c ON c.old_carry_space = t.carry_space',
        '{"carry_space": "c.carry_space", "account": "c.did"}');
    PERFORM fixture.copy('passes', 'new_accounts c ON c.old_carry_space = t.carry_space', jsonb_build_object(
        'carry_space', 'c.carry_space', 'space', 'fixture.hash(t.space, n)', 'key', 't.key || n',
        'pass', 'nextval(pg_get_serial_sequence(''passes'', ''pass''))'));
    PERFORM fixture.copy('reviews', by_account, jsonb_build_object('id', 'c.did', 'due_at', now + 86400));
    PERFORM fixture.copy('balances', by_account, '{"id": "c.did"}');
    PERFORM fixture.copy('ledger_entries', by_account || ' CROSS JOIN generate_series(1, 10) AS day',
        '{"id": "c.did", "key": "concat(t.key, n, ''/'', day)", "name": "t.name || day"}');

    -- Rows that a host gathers over time. Each table gets at least one row for each account, so that
    -- it fills a page on the smallest host.
    INSERT INTO usage_history (id, day, bytes)
    SELECT did, (now / 86400 - day) * 86400, day FROM new_accounts, generate_series(1, 10) AS day;
    INSERT INTO payer_usage (id, hour, personal_egress, personal_writes, cpu, kept_bytes)
    SELECT did, now / 3600, n, n, n, n FROM new_accounts;
    INSERT INTO quota_notices (account, since, until, clears_at)
    SELECT did, now, now + 86400, now + 86400 FROM new_accounts;
    INSERT INTO rate_limits (key, refilled_at) SELECT carry_space, (now + 86400) * 1000000 FROM new_accounts;
    INSERT INTO accepted_requests (key, expires_at) SELECT carry_space, now + 86400 FROM new_accounts;
    INSERT INTO tombstones (digest, deleted_at) SELECT sha256(carry_space), now FROM new_accounts;
    INSERT INTO audit_log (number, started_at, ended_at, actor, call)
    SELECT n, now, now, 'support', 'login' FROM new_accounts;
    INSERT INTO readers (space, did, is_removed) SELECT carry_space, did, false FROM new_accounts
    ON CONFLICT DO NOTHING;
    INSERT INTO space_users (is_writer, space, hash, day)
    SELECT true, id, substr(id, 1, 16), now / 86400 FROM new_spaces
    WHERE NOT EXISTS (SELECT FROM space_users WHERE is_writer AND space = new_spaces.id);
    INSERT INTO waiting (space, id, is_behind_refusal, metadata)
    SELECT min(space), sha256(did::bytea), false, '{}' FROM new_spaces GROUP BY did;
END $$;

-- Adds a collection of `count` stubs to the space `number`, each with its own record.
CREATE FUNCTION fixture.add_versions(number bigint, count bigint) RETURNS void LANGUAGE sql AS $$
    INSERT INTO versions (space, no, timestamp, seq, collection, account, stub_bytes, body_bytes, checksum,
        retain, deleted, always_shallow, id, key, envelope)
    SELECT space, last_version + i, i, 0, last_collection + 1, last_account, 0, 0, 0,
        false, false, false, fixture.hash(id, i), substr(fixture.hash(id, -i), 1, 16), convert_to(repeat('e', 150), 'UTF8')
    FROM spaces, generate_series(1, count) AS i WHERE space = number;
    INSERT INTO records (space, current, key)
    SELECT space, last_version + i, substr(fixture.hash(id, -i), 1, 16)
    FROM spaces, generate_series(1, count) AS i WHERE space = number;
    INSERT INTO runs (space, collection, first, items, sum, shallow)
    SELECT space, last_collection + 1, int8send(i) || fixture.hash(id, i), least(100, count - i + 1), id,
        int8send(0) || id
    FROM spaces, generate_series(1, count, 100) AS i WHERE space = number;
    INSERT INTO collections (space, collection, name, items, sum, shallow)
    SELECT space, last_collection + 1, 'app.large', count, id, int8send(0) || id FROM spaces WHERE space = number;
    UPDATE spaces SET versions = versions + count, last_version = last_version + count,
        last_collection = last_collection + 1
    WHERE space = number;
$$;

-- Adds `count` files to the space `number`. They are stored if `is_referenced`, and otherwise due for deletion.
CREATE FUNCTION fixture.add_files(number bigint, count bigint, is_referenced boolean) RETURNS void LANGUAGE sql AS $$
    INSERT INTO files (space, id, size, ref_count, since, stage, is_complete, writer)
    SELECT number, fixture.hash('file', i), 1, is_referenced::integer, 1, CASE WHEN is_referenced THEN 1 ELSE 3 END,
        true, substr(sha256('writer'), 1, 16)
    FROM generate_series(1, count) AS i;
    INSERT INTO file_refs (space, version, id, size)
    SELECT number, i, fixture.hash('file', i), 1 FROM generate_series(1, count) AS i WHERE is_referenced;
    UPDATE spaces SET file_refs = file_refs + count * is_referenced::integer,
        files_to_delete_since = CASE WHEN NOT is_referenced THEN 1 END
    WHERE space = number;
$$;

-- Adds `count` rows to those tables of the space `number` in which an average space has about one.
CREATE FUNCTION fixture.add_rare_rows(number bigint, count bigint) RETURNS void LANGUAGE sql AS $$
    INSERT INTO notes (space, note, sha256, bytes)
    SELECT number, 1000 + i, fixture.hash('note', i), '' FROM generate_series(1, count) AS i;
    INSERT INTO accounts (space, account, did)
    SELECT number, 1000 + i, md5(i::text) FROM generate_series(1, count) AS i;
    INSERT INTO segments (space, writer, counter, name, bytes, versions)
    SELECT number, substr(sha256('another host'), 1, 16), i, '', 1, '' FROM generate_series(1, count) AS i;
    UPDATE spaces SET last_note = 1000 + count, last_account = 1000 + count WHERE space = number;
$$;
