//! Facts about the host itself.

use super::error::store_error;
use super::pool::Pool;
use super::transaction::Transaction;
use crate::StoreError;
use crate::subscriptions::{FREE, TERMS, charges_since};

pub(super) async fn host_fact(pool: &Pool, name: &str) -> Result<Option<String>, StoreError> {
    let mut connection = pool.get().await?;
    let value = sqlx::query_scalar("SELECT value FROM host_facts WHERE name = $1")
        .bind(name)
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    Ok(value)
}

pub(super) async fn keep_host_fact(
    pool: &Pool,
    name: &str,
    value: &str,
) -> Result<String, StoreError> {
    // Setting the value to itself makes RETURNING give the row that was there.
    let mut connection = pool.get().await?;
    let kept = sqlx::query_scalar(
        "INSERT INTO host_facts (name, value) VALUES ($1, $2)
         ON CONFLICT (name) DO UPDATE SET value = host_facts.value
         RETURNING value",
    )
    .bind(name)
    .bind(value)
    .fetch_one(&mut *connection)
    .await
    .map_err(store_error)?;
    connection.done();
    Ok(kept)
}

pub(super) async fn note_terms(pool: &Pool, is_free: bool, now: u64) -> Result<u64, StoreError> {
    let mut connection = pool.get().await?;
    let noted: Option<String> = sqlx::query_scalar(NOTE_TERMS)
        .bind(is_free)
        .bind(now.to_string())
        .bind(TERMS)
        .bind(FREE)
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    Ok(charges_since(noted.as_deref()))
}

/// A host that charges and always did has no such fact.
const NOTE_TERMS: &str = "INSERT INTO host_facts (name, value)
    SELECT $3, $4 WHERE $1 OR EXISTS (SELECT 1 FROM host_facts WHERE name = $3)
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN $1 THEN $4
        WHEN host_facts.value = $4 THEN $2
        ELSE host_facts.value
    END
    RETURNING value";

/// Takes the table locks of a commit, then writes a row that needs new pages. A lease renewal
/// reuses its page, so it succeeds even on a full disk.
pub(super) async fn probe(pool: &Pool) -> Result<(), StoreError> {
    const PROBE: &str = "LOCK spaces, collections, runs, versions, records IN ROW EXCLUSIVE MODE;
        SELECT FROM spaces, collections, runs, versions, records WHERE false;
        INSERT INTO host_facts (name, value)
            SELECT 'probe ' || pg_backend_pid(), string_agg(gen_random_uuid()::text, '')
            FROM generate_series(1, 128 * 1024 / 36);
        DELETE FROM host_facts WHERE name = 'probe ' || pg_backend_pid()";
    Transaction::begin(pool, PROBE).await?.commit().await
}
