//! Spaces that are known from the bucket and are yet to be read back from it.

use hosting::pass::pass_key;
use minca_record::content_id::ContentId;

use super::error::store_error;
use super::holding::settle;
use super::lease::{begin_fenced_for_reasons, begin_for_space, to_number};
use super::pool::Pool;
use super::read::digests;
use super::spaces::of_shard;
use crate::codec::{count, to_integer};
use crate::{BackedUpSpace, Lease, Shard, StoreError};

/// Writes the rows of spaces that were never held here, and has those that are held be read
/// back too, if asked to.
const CARRY_LOST: &str = "WITH written AS (
        INSERT INTO spaces AS s (id, shard, carried, by_operator, is_unexplained, pass_key,
            read_key, revision, listed, to_restore)
        SELECT id, $1, true, by_operator, NOT by_operator, pass_key, read_key, revision,
            revision, to_restore
        FROM unnest($2::bytea[], $3::text[], $4::bigint[], $5::bigint[], $8::boolean[], $9::text[])
            AS lost (id, read_key, revision, to_restore, by_operator, pass_key)
        ORDER BY id
        ON CONFLICT (id) DO UPDATE SET to_restore = excluded.to_restore
        WHERE $7 AND s.carried
        RETURNING s.space, s.id
    ), new AS (
        INSERT INTO constitutions (space, bytes)
        SELECT written.space, lost.bytes
        FROM unnest($2::bytea[], $6::bytea[]) AS lost (id, bytes) JOIN written USING (id)
        ON CONFLICT (space) DO NOTHING
    )
    SELECT count(*) FROM written";

pub(super) async fn carry_lost(
    pool: &Pool,
    shards: u32,
    lease: &Lease,
    spaces: &[BackedUpSpace],
    also_held: bool,
) -> Result<u64, StoreError> {
    let ids: Vec<ContentId> = spaces.iter().map(|lost| lost.space.space).collect();
    let (mut transaction, _) = begin_fenced_for_reasons(pool, lease, &ids).await?;
    let each = || spaces.iter();
    let written: i64 = sqlx::query_scalar(CARRY_LOST)
        .bind(to_number(lease.shard)?)
        .bind(digests(&ids))
        .bind(
            each()
                .map(|lost| lost.space.read_key.map(|key| key.to_string()))
                .collect::<Vec<_>>(),
        )
        .bind(
            each()
                .map(|lost| to_integer(lost.revision))
                .collect::<Vec<_>>(),
        )
        .bind(
            each()
                .map(|lost| to_integer(lost.last_written_at))
                .collect::<Vec<_>>(),
        )
        .bind(
            each()
                .map(|lost| lost.space.constitution.clone())
                .collect::<Vec<_>>(),
        )
        .bind(also_held)
        .bind(each().map(|lost| lost.by_operator).collect::<Vec<_>>())
        .bind(ids.iter().map(pass_key).collect::<Vec<_>>())
        .fetch_one(&mut *transaction)
        .await
        .map_err(store_error)?;
    if also_held {
        // What a segment had the last time may not be there any more.
        sqlx::query(
            "UPDATE to_segment t SET in_bucket = false
             FROM unnest($1::bytea[]) AS lost (id) JOIN spaces s USING (id)
             WHERE t.space = s.space AND t.in_bucket",
        )
        .bind(digests(&ids))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    }
    // Others may ask for some of them already, or they are suspended. All have rows by now, locked.
    let locked = ids.iter().copied().collect();
    settle(&mut transaction, shards, &ids, &locked).await?;
    transaction.commit().await?;
    count(written)
}

/// Off an index of those there are: none, in ordinary times.
const SPACES_TO_RESTORE: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND carried AND to_restore IS NOT NULL
    ORDER BY to_restore DESC, space DESC LIMIT $2";

pub(super) async fn spaces_to_restore(
    pool: &Pool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    of_shard(pool, SPACES_TO_RESTORE, shard, limit).await
}

pub(super) async fn note_dropped_bodies(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    versions: &[ContentId],
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    sqlx::query(
        "WITH lost AS MATERIALIZED (
             SELECT v.space, v.no FROM unnest($1::bigint[], $2::bytea[]) AS asked (space, id)
             JOIN versions v ON v.space = asked.space AND v.id = asked.id
         )
         INSERT INTO dropped_bodies (space, version, since)
         SELECT space, no, clock_timestamp() FROM lost
         ON CONFLICT (space, version) DO NOTHING",
    )
    .bind(vec![space; versions.len()])
    .bind(digests(versions))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}

pub(super) async fn mark_restored(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(), StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    // What earlier terms left in the bucket is to be looked through, and files whose bytes nobody
    // has checked yet: that is due at once after a week.
    sqlx::query(
        "UPDATE spaces SET to_restore = NULL, to_compact_since = clock_timestamp(),
             to_segment_since = (
                 SELECT since FROM to_segment WHERE space = $1 ORDER BY version LIMIT 1
             ),
             proven = CASE WHEN file_bytes > 0
                 THEN least(proven, clock_timestamp() - interval '7 days') ELSE proven END
         WHERE space = $1",
    )
    .bind(space)
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}
