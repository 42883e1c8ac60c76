//! Whether spaces are held, worked out anew by whoever changes why they are.

use minca_record::content_id::ContentId;
use sqlx::SqliteConnection;

use super::arrays::ids_json;
use super::control::enqueue;
use super::error::store_error;
use super::rows::write_rows;
use crate::holding::{HeldFor, Holding, spaces_to_notify};
use crate::{ChangeKind, StoreError};

/// Makes rows of spaces that are asked for and have none. A revision begins with the time, as for
/// one that the operator has held.
const MAKE: &str = "INSERT INTO spaces
        (id, shard, carried, constitution, read_key, revision, to_restore, proven)
    SELECT c.carry, 0, 0, c.constitution, c.read_key, unixepoch(),
        CASE WHEN ?2 THEN unixepoch() END, unixepoch()
    FROM json_each(?1) AS asked
    CROSS JOIN carry_spaces c ON c.carry = unhex(asked.value)
    WHERE c.is_suspended = 0 AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = unhex(asked.value))
    UNION ALL
    SELECT p.space, 0, 0, p.constitution, p.read_key, unixepoch(),
        CASE WHEN ?2 THEN unixepoch() END, unixepoch()
    FROM json_each(?1) AS asked
    CROSS JOIN passes p ON p.space = unhex(asked.value) AND p.waits = 0
    CROSS JOIN carry_spaces c ON c.carry = p.carry
    WHERE c.is_suspended = 0 AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = unhex(asked.value))
    ON CONFLICT (id) DO NOTHING";

/// For whom spaces are held, as [`HeldFor`] has it. The least restricted pass decides `takes`.
pub(super) const HELD_FOR: &str = "SELECT s.space, s.id, s.carried, s.is_carry_space, s.takes,
        s.is_unexplained, s.delete_at, s.by_operator, s.keep_until,
        EXISTS (SELECT 1 FROM suspended WHERE space = s.id) AS is_suspended,
        s.deleting_since IS NOT NULL AS is_being_deleted,
        (SELECT is_suspended = 0 FROM carry_spaces WHERE carry = s.id) AS is_attached,
        EXISTS (SELECT 1 FROM passes WHERE space = s.id AND waits = 0) AS is_passed,
        (
            SELECT CASE max(
                CASE WHEN p.freezes = 1 THEN 0 WHEN c.fullness > 0 THEN 1 ELSE 2 END
            ) WHEN 0 THEN 2 WHEN 1 THEN 3 WHEN 2 THEN 0 END
            FROM passes p CROSS JOIN carry_spaces c ON c.carry = p.carry
            WHERE p.space = s.id AND p.waits = 0 AND c.is_suspended = 0
        ) AS takes_by_pass
    FROM json_each(?1) AS asked
    CROSS JOIN spaces s ON s.id = unhex(asked.value)";

/// Before and after the rows of a statement that writes what follows.
pub(super) const HOLD_START: &str = "WITH held (space, carried, is_carry_space, takes,
        is_unexplained, delete_at, news) AS (";

/// See [`HOLD_START`].
pub(super) const HOLD_END: &str = ") UPDATE spaces SET
        carried = held.carried, is_carry_space = held.is_carry_space, takes = held.takes,
        is_unexplained = held.is_unexplained, delete_at = held.delete_at,
        revision = revision + held.news
    FROM held WHERE spaces.space = held.space";

/// Makes the rows of spaces that are asked for and have none. They are to be read back from the bucket
/// where that may have them.
pub(super) async fn make(
    connection: &mut SqliteConnection,
    spaces: &[ContentId],
    are_lost: bool,
) -> Result<(), StoreError> {
    let making = sqlx::query(MAKE).bind(ids_json(spaces)).bind(are_lost);
    making.execute(connection).await.map_err(store_error)?;
    Ok(())
}

/// Holds spaces, or holds them no more, by why they are held now.
pub(super) async fn settle(
    connection: &mut SqliteConnection,
    spaces: &[ContentId],
) -> Result<(), StoreError> {
    make(connection, spaces, false).await?;
    let asked = ids_json(spaces);
    let found: Vec<HeldFor> = sqlx::query_as(HELD_FOR)
        .bind(asked)
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    let changed = found.iter().map(|it| (it, it.holding()));
    let changed: Vec<(&HeldFor, Holding)> = changed.filter(|(it, now)| *now != it.before).collect();
    enqueue(
        connection,
        &spaces_to_notify(&changed)?,
        ChangeKind::Hosting,
    )
    .await?;
    write_rows(
        connection,
        HOLD_START,
        &changed,
        |columns, (it, now)| {
            columns
                .push_bind(it.space)
                .push_bind(now.carried)
                .push_bind(now.is_carry_space)
                .push_bind(now.takes)
                .push_bind(now.is_unexplained)
                .push_bind(now.delete_at)
                .push_bind(now.is_news_after(&it.before));
        },
        HOLD_END,
    )
    .await
    .map_err(store_error)?;
    Ok(())
}
