//! Queues the passes that a commit changes in attached carry spaces.

use engine::rows::Batch;
use hosting::constants::PASSES;
use minca_record::content_id::ContentId;
use sqlx::PgConnection;

use crate::model::Shard;
use crate::sql::commit::batch::changes_access;
use crate::sql::operations::passes::QUEUE_ALL;
use crate::sql::param::column;

/// A batch for a space that is attached as a carry space.
pub(super) struct CarrySpaceBatch<'a> {
    pub(super) number: i64,
    pub(super) id: ContentId,
    pub(super) batch: &'a Batch,
}

/// Queues the current version of each record that got a new head or a body, if it is a pass or was
/// one before.
const QUEUE_CHANGED: &str = "WITH changed AS MATERIALIZED (
        SELECT space, carry_space, key
        FROM unnest($1::bigint[], $2::bytea[], $3::text[]) AS heads (space, carry_space, key)
        UNION
        SELECT v.space, filled.carry_space, v.key
        FROM unnest($4::bigint[], $5::bytea[], $6::bytea[]) AS filled (space, carry_space, id)
        JOIN versions v ON v.space = filled.space AND v.id = filled.id
    )
    INSERT INTO changed_passes AS queued (shard, carry_space, key, version)
    SELECT $7, changed.carry_space, r.key, v.id
    FROM changed
    JOIN records r ON r.space = changed.space AND r.key = changed.key
    JOIN versions v ON v.space = r.space AND v.no = r.current
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    WHERE c.name = $8 OR (
        SELECT true FROM passes p WHERE p.carry_space = changed.carry_space AND p.key = r.key
    ) IS NOT NULL
    ON CONFLICT (carry_space, key)
    DO UPDATE SET is_requeued = (queued.version = excluded.version), version = excluded.version";

/// Queues the changed passes. An access change can validate or invalidate any pass, so it queues
/// all.
pub(super) async fn queue(
    connection: &mut PgConnection,
    shard: Shard,
    batches: &[CarrySpaceBatch<'_>],
) -> Result<(), sqlx::Error> {
    let (mut all, mut heads, mut filled) = (Vec::new(), Vec::new(), Vec::new());
    for CarrySpaceBatch { number, id, batch } in batches {
        let id = id.digest().as_slice();
        if changes_access(batch) {
            all.push(id);
            continue;
        }
        heads.extend(
            batch
                .records
                .iter()
                .map(|record| (*number, id, record.key.as_str())),
        );
        filled.extend(
            batch
                .add_bodies
                .iter()
                .map(|(version, _)| (*number, id, version)),
        );
    }
    if !all.is_empty() {
        let query = sqlx::query(QUEUE_ALL.for_postgres()).bind(all).bind(PASSES);
        query.execute(&mut *connection).await?;
    }
    if heads.is_empty() && filled.is_empty() {
        return Ok(());
    }
    sqlx::query(QUEUE_CHANGED)
        .bind(column(&heads, |(number, ..)| *number))
        .bind(column(&heads, |(_, id, _)| *id))
        .bind(column(&heads, |(.., key)| *key))
        .bind(column(&filled, |(number, ..)| *number))
        .bind(column(&filled, |(_, id, _)| *id))
        .bind(column(&filled, |(.., version)| version.digest().as_slice()))
        .bind(i32::try_from(shard.0).unwrap_or(i32::MAX))
        .bind(PASSES)
        .execute(connection)
        .await?;
    Ok(())
}
