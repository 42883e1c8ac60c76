//! Facts about the host itself.

use sqlx::SqlitePool;

use super::error::store_error;
use crate::StoreError;
use crate::subscriptions::{FREE, TERMS, charges_since};

pub(super) async fn host_fact(
    readers: &SqlitePool,
    name: &str,
) -> Result<Option<String>, StoreError> {
    sqlx::query_scalar("SELECT value FROM host_facts WHERE name = ?1")
        .bind(name)
        .fetch_optional(readers)
        .await
        .map_err(store_error)
}

pub(super) async fn keep_host_fact(
    writer: &SqlitePool,
    name: &str,
    value: &str,
) -> Result<String, StoreError> {
    // Setting the value to itself makes RETURNING give the row that was there.
    sqlx::query_scalar(
        "INSERT INTO host_facts (name, value) VALUES (?1, ?2)
         ON CONFLICT (name) DO UPDATE SET value = host_facts.value
         RETURNING value",
    )
    .bind(name)
    .bind(value)
    .fetch_one(writer)
    .await
    .map_err(store_error)
}

pub(super) async fn note_terms(
    writer: &SqlitePool,
    is_free: bool,
    now: u64,
) -> Result<u64, StoreError> {
    let noted: Option<String> = sqlx::query_scalar(NOTE_TERMS)
        .bind(is_free)
        .bind(now.to_string())
        .bind(TERMS)
        .bind(FREE)
        .fetch_optional(writer)
        .await
        .map_err(store_error)?;
    Ok(charges_since(noted.as_deref()))
}

/// A host that charges and always did has no such fact.
const NOTE_TERMS: &str = "INSERT INTO host_facts (name, value)
    SELECT ?3, ?4 WHERE ?1 OR EXISTS (SELECT 1 FROM host_facts WHERE name = ?3)
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN ?1 THEN ?4
        WHEN host_facts.value = ?4 THEN ?2
        ELSE host_facts.value
    END
    RETURNING value";

/// Commits the row before deleting it, so that its pages must reach the disk. A row left by a
/// crash is replaced by the next probe.
pub(super) async fn probe(writer: &SqlitePool) -> Result<(), StoreError> {
    for sql in [
        "SELECT 1 FROM versions LIMIT 1",
        "REPLACE INTO host_facts (name, value) VALUES ('probe', hex(randomblob(64 * 1024)))",
        "DELETE FROM host_facts WHERE name = 'probe'",
    ] {
        sqlx::query(sql)
            .execute(writer)
            .await
            .map_err(store_error)?;
    }
    Ok(())
}
