//! Carry spaces that subscriptions have attached, and spaces that pay for themselves. Whoever calls has
//! them locked, and the rows of all spaces touched, as [`holding`](super::holding) says.

use std::collections::HashSet;

use hosting::subscription::{Carry, Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use sqlx::PgConnection;

use super::control::enqueue;
use super::error::store_error;
use super::holding::{make, settle};
use super::passes;
use crate::codec::{id, to_integer};
use crate::subscriptions::{OWN_PASS, asked_by_itself};
use crate::{ChangeKind, NewSpace, StoreError};

const ATTACH: &str = "INSERT INTO carry_spaces
        (carry, account, is_suspended, read_key, constitution)
    VALUES ($1, $2, EXISTS (SELECT FROM suspended WHERE kind = 0 AND name = $2), $3, $4)
    ON CONFLICT (carry) DO NOTHING";

/// Holds what a subscription asks for by itself, if it isn't held for it already. What `is_lost` is
/// known from the bucket, and to be read back from there if it was never held here.
///
/// # Errors
/// [`StoreError::NotHeld`] where nobody asked by the same carry space before and `asked` isn't it.
pub(super) async fn attach(
    connection: &mut PgConnection,
    shards: u32,
    subscription: &Subscription,
    asked: Option<&NewSpace>,
    is_lost: bool,
    locked: &HashSet<ContentId>,
) -> Result<(), StoreError> {
    let Some(asks_by) = subscription.referrer_id() else {
        return Ok(());
    };
    let (space, carry) = match (&subscription.carry, asked) {
        (Some(carry), Some(asked)) if carry.space == asked.space => (asked, Some(carry)),
        (None, Some(asked)) => (asked, None),
        _ => {
            let is_attached: bool =
                sqlx::query_scalar("SELECT EXISTS (SELECT FROM carry_spaces WHERE carry = $1)")
                    .bind(asks_by.digest().as_slice())
                    .fetch_one(connection)
                    .await
                    .map_err(store_error)?;
            return is_attached.then_some(()).ok_or(StoreError::NotHosted);
        }
    };
    match carry {
        Some(carry) => attach_carry_space(connection, carry, space).await?,
        None => ask_by_itself(connection, &asks_by, space).await?,
    }
    let spaces = std::slice::from_ref(&space.space);
    if is_lost && !locked.contains(&space.space) {
        make(connection, shards, spaces, true).await?;
    }
    settle(connection, shards, spaces, locked).await?;
    match carry {
        // A new invite may open passes that the previous one did not.
        Some(_) => {
            passes::note_all(connection, spaces).await?;
            enqueue(connection, spaces, ChangeKind::Hosting).await
        }
        None => Ok(()),
    }
}

/// What stands for a space that pays for itself. It is no account's, so none suspended ends it.
const ASK_BY_ITSELF: &str = "INSERT INTO carry_spaces (carry, account, is_suspended, constitution)
    VALUES ($1, '', false, '') ON CONFLICT (carry) DO NOTHING";

async fn ask_by_itself(
    connection: &mut PgConnection,
    asks_by: &ContentId,
    space: &NewSpace,
) -> Result<(), StoreError> {
    let asking = sqlx::query(ASK_BY_ITSELF).bind(asks_by.digest().as_slice());
    asking
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    passes::ask(connection, asks_by, OWN_PASS, &asked_by_itself(space)).await
}

async fn attach_carry_space(
    connection: &mut PgConnection,
    carry: &Carry,
    space: &NewSpace,
) -> Result<(), StoreError> {
    sqlx::query(ATTACH)
        .bind(carry.space.digest().as_slice())
        .bind(carry.account.to_string())
        .bind(space.read_key.map(|key| key.to_string()))
        .bind(space.constitution.as_slice())
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// Nothing where another subscription than `$2` has it attached.
const ASKED_BY: &str = "SELECT asked.space FROM (
        SELECT $1 AS space
        UNION
        SELECT space FROM passes WHERE carry = $1
    ) asked
    WHERE NOT EXISTS (SELECT FROM subscriptions WHERE carry = $1 AND id <> $2)";

/// The spaces that a carry space asks for, itself among them, if `subscription` alone has it attached.
pub(super) async fn asked_by(
    connection: &mut PgConnection,
    carry: &ContentId,
    subscription: &SubscriptionId,
) -> Result<Vec<ContentId>, StoreError> {
    let asked: Vec<Vec<u8>> = sqlx::query_scalar(ASKED_BY)
        .bind(carry.digest().as_slice())
        .bind(subscription.to_string())
        .fetch_all(connection)
        .await
        .map_err(store_error)?;
    asked.iter().map(|space| id(space)).collect()
}

/// Ends all that a carry space asked for, and has it be kept for so long.
const DETACH: &str = "WITH ended AS (
        DELETE FROM passes WHERE carry = $1 RETURNING space, key, waits
    ), read AS (
        DELETE FROM changed_passes WHERE carry = $1
    ), detached AS (
        DELETE FROM carry_spaces WHERE carry = $1 RETURNING carry
    )
    UPDATE spaces s SET keep_until = greatest(s.keep_until, $2),
        pass_key = coalesce(nullif(gone.key, $3), s.pass_key)
    FROM (
        SELECT space, key FROM ended WHERE NOT waits UNION SELECT carry, NULL FROM detached
    ) AS gone (id, key)
    WHERE s.id = gone.id";

/// Stops holding a carry space, and the rest of what it [`asked`](asked_by) for.
pub(super) async fn detach(
    connection: &mut PgConnection,
    shards: u32,
    carry: &ContentId,
    asked: &[ContentId],
    delete_at: u64,
    locked: &HashSet<ContentId>,
) -> Result<(), StoreError> {
    sqlx::query(DETACH)
        .bind(carry.digest().as_slice())
        .bind(to_integer(delete_at))
        .bind(OWN_PASS)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    settle(connection, shards, asked, locked).await
}
