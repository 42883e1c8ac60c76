//! Queues the passes that a commit changes in an attached carry space.

use engine::rows::Batch;
use hosting::constants::PASSES;
use minca_record::content_id::ContentId;
use sqlx::SqliteConnection;

use crate::sql::commit::batch::changes_access;
use crate::sql::operations::passes::QUEUE_ALL;
use crate::sqlite::json::{ids_json, texts_json};

/// Queues the current version of each record that got a new head (`?3`) or a body (`?4`), if it is
/// a pass or was one before.
pub(in crate::sqlite) const QUEUE_CHANGED: &str =
    "INSERT INTO changed_passes (carry_space, key, version)
    SELECT ?2, r.key, v.id
    FROM (
        SELECT value AS key FROM json_each(?3)
        UNION
        SELECT v.key FROM json_each(?4) AS requested
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)
    ) AS selected
    CROSS JOIN records r ON r.space = ?1 AND r.key = selected.key
    CROSS JOIN versions v ON v.no = r.current
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    WHERE c.name = ?5 OR EXISTS (SELECT 1 FROM passes p WHERE p.carry_space = ?2 AND p.key = r.key)
    ON CONFLICT (carry_space, key)
    DO UPDATE SET is_requeued = (version = excluded.version), version = excluded.version";

/// Queues the changed passes. An access change can validate or invalidate any pass, so it queues
/// all.
pub(super) async fn queue(
    connection: &mut SqliteConnection,
    number: i64,
    carry_space: &ContentId,
    batch: &Batch,
) -> Result<(), sqlx::Error> {
    let carry_space = carry_space.digest().as_slice();
    let query = match changes_access(batch) {
        true => sqlx::query(QUEUE_ALL.for_sqlite()).bind(carry_space),
        false => sqlx::query(QUEUE_CHANGED)
            .bind(number)
            .bind(carry_space)
            .bind(texts_json(batch.records.iter().map(|record| &record.key)))
            .bind(ids_json(batch.add_bodies.iter().map(|(id, _)| id))),
    };
    query.bind(PASSES).execute(connection).await.map(drop)
}
