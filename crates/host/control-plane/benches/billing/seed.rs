//! Fills a Postgres database with subscriptions, in the state that a billing round leaves them in.

use billing::ledger::{Event, LedgerState, Posting};
use billing::policy::Policy;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use sqlx::{AssertSqlSafe, PgConnection};

/// The size of each account's one space. One account in ten pays, and has ten times as much.
const SPACE_BYTES: u64 = 100_000_000;

/// Account `n` has the carry space number `2n - 1`, with a pass for the space number `2n`. One such
/// space in ten has three writers.
const INSERT_ROWS: &str = "
    INSERT INTO spaces (space, id, shard, revision, backup_revision, is_hosted, by_operator,
        is_carry_space, ingest_mode, bytes, reviewed_bytes) OVERRIDING SYSTEM VALUE
    SELECT 2 * n - own, CASE own WHEN 1 THEN carry_space ELSE space END, 0, 1, 1, true, false,
        own = 1, own, bytes * (1 - own), bytes * (1 - own)
    FROM seeds, generate_series(0, 1) AS own ORDER BY 1;
    INSERT INTO carry_spaces (carry_space, account, is_paused, constitution)
    SELECT carry_space, id, false, '{}' FROM seeds;
    INSERT INTO passes (carry_space, key, space, is_waiting, constitution)
    SELECT carry_space, 'pass:' || n, space, false, '{}' FROM seeds;
    INSERT INTO subscriptions (id, paid_until, created_at, revision, carry_space,
        details, bytes, idle_at, depleted_at, lapses_at, kept_until, is_ended, has_renewal)
    SELECT id, 0, now, 1, carry_space,
        convert_to(format('{\"carry\":[\"%s\",\"%s\"],\"unknown\":[]}', id, repeat('i', 800)), 'UTF8'),
        bytes, now + 180 * 86400, depleted_at, depleted_at, 0, false, false
    FROM seeds;
    INSERT INTO usage_history (id, day, bytes) SELECT id, (now / 86400 - 1) * 86400, bytes FROM seeds;
    INSERT INTO payer_usage (id, hour, personal_egress, kept_bytes) SELECT id, now / 3600, n, bytes FROM seeds;
    INSERT INTO reviews (id, due_at) SELECT id, depleted_at FROM seeds WHERE depleted_at > 0;
    INSERT INTO space_users (day, is_writer, space, hash)
    SELECT now / 86400, true, space, substr(sha256(writer::text::bytea), 1, 16)
    FROM seeds, generate_series(1, CASE n % 10 WHEN 5 THEN 3 ELSE 1 END) AS writer;
    ANALYZE";

/// Spaces that no longer pay, alternately in grace and lapsed. Accounts have the free plan instead.
const INSERT_UNPAID: &str = r#"
    INSERT INTO subscriptions (id, paid_until, created_at, revision, details, kept_until, is_ended, has_renewal)
    SELECT id, $2 - 86400 - n % 2 * $3, 1, 1, '{"unknown":[]}', 0, false, false
    FROM unnest($1::text[]) WITH ORDINALITY AS given (id, n)"#;

/// The subscription of account `number`, counted from 1.
pub(crate) fn subscription_id(number: u64) -> SubscriptionId {
    // Half of all x coordinates are on the curve, and testing one is far cheaper than deriving a
    // key.
    let candidate = |attempt: u64| {
        let x = ContentId::of(format!("{number} {attempt}").as_bytes());
        let key = [&[0x80, 0x24, 0x02][..], x.digest()].concat();
        SubscriptionId::parse(&format!("did:key:z{}", bs58::encode(key).into_string())).ok()
    };
    (0..).find_map(candidate).unwrap()
}

/// Inserts `count` accounts, and a tenth as many unpaid spaces, into an empty database with one
/// shard. `now` is in Unix seconds.
pub(crate) async fn seed(sql: &mut PgConnection, policy: &Policy, count: u64, now: u64) {
    let mut ledger = LedgerState::default();
    let payment = Posting {
        key: "card:1".to_owned(),
        event: Event::Payment(Money::from_cents(500)),
    };
    let terms = policy.terms(&subscription_id(1), 10 * SPACE_BYTES);
    let entries = ledger.append(terms, vec![payment], now);
    let depleted_at = ledger.balance().depleted_at();

    let ids: Vec<_> = (1..=count)
        .map(|n| subscription_id(n).to_string())
        .collect();
    let create = format!(
        "CREATE TEMPORARY TABLE seeds AS
        SELECT n, id, sha256(('carry' || n)::bytea) AS carry_space,
            sha256(('space' || n)::bytea) AS space, {now}::bigint AS now,
            CASE n % 10 WHEN 0 THEN 10 ELSE 1 END * {SPACE_BYTES}::bigint AS bytes,
            CASE n % 10 WHEN 0 THEN {depleted_at} ELSE 0 END AS depleted_at
        FROM unnest($1::text[]) WITH ORDINALITY AS given (id, n)"
    );
    let create = sqlx::query(AssertSqlSafe(create)).bind(ids);
    create.execute(&mut *sql).await.unwrap();
    let balances =
        "INSERT INTO balances (id, state) SELECT id, $1 FROM seeds WHERE depleted_at > 0";
    let balances = sqlx::query(balances).bind(serde_json::to_vec(&ledger).unwrap());
    balances.execute(&mut *sql).await.unwrap();
    for entry in entries {
        let insert = "INSERT INTO ledger_entries (id, key, name, entry)
            SELECT id, replace($1, 'card:1', 'card:cs_' || n), $2, $3 FROM seeds WHERE depleted_at > 0";
        let insert = sqlx::query(insert).bind(&entry.key);
        let insert = insert.bind(ContentId::of(entry.key.as_bytes()).to_string());
        let insert = insert.bind(serde_json::to_vec(&entry).unwrap());
        insert.execute(&mut *sql).await.unwrap();
    }
    let unpaid: Vec<_> = (0..count / 10)
        .map(|n| SubscriptionId::Space(ContentId::of(&n.to_be_bytes())).to_string())
        .collect();
    let insert = sqlx::query(INSERT_UNPAID)
        .bind(unpaid)
        .bind(now.cast_signed());
    let insert = insert.bind(policy.grace_seconds.cast_signed());
    insert.execute(&mut *sql).await.unwrap();
    sqlx::raw_sql(INSERT_ROWS).execute(sql).await.unwrap();
}
