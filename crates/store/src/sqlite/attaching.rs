//! Carry spaces that subscriptions have attached, and spaces that pay for themselves.

use hosting::subscription::{Carry, Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use sqlx::SqliteConnection;

use super::control::{enqueue, tag_detached};
use super::error::store_error;
use super::holding::{make, settle};
use super::passes;
use crate::codec::{id, to_integer};
use crate::subscriptions::{OWN_PASS, asked_by_itself};
use crate::{ChangeKind, NewSpace, StoreError};

const ATTACH: &str =
    "INSERT INTO carry_spaces (carry, account, is_suspended, read_key, constitution)
    VALUES (?1, ?2, EXISTS (SELECT 1 FROM suspended WHERE kind = 0 AND name = ?2), ?3, ?4)
    ON CONFLICT (carry) DO NOTHING";

/// Holds what a subscription asks for by itself, if it isn't held for it already. What `is_lost` is
/// known from the bucket, and to be read back from there if it was never held here.
///
/// # Errors
/// [`StoreError::NotHeld`] where nobody asked by the same carry space before and `asked` isn't it.
pub(super) async fn attach(
    connection: &mut SqliteConnection,
    subscription: &Subscription,
    asked: Option<&NewSpace>,
    is_lost: bool,
) -> Result<(), StoreError> {
    let Some(asks_by) = subscription.referrer_id() else {
        return Ok(());
    };
    match (&subscription.carry, asked) {
        (Some(carry), Some(asked)) if carry.space == asked.space => {
            attach_carry_space(connection, carry, asked, is_lost).await
        }
        (None, Some(asked)) => hold_by_itself(connection, &asks_by, asked, is_lost).await,
        _ => {
            let is_attached: bool =
                sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM carry_spaces WHERE carry = ?1)")
                    .bind(asks_by.digest().as_slice())
                    .fetch_one(connection)
                    .await
                    .map_err(store_error)?;
            is_attached.then_some(()).ok_or(StoreError::NotHosted)
        }
    }
}

/// What stands for a space that pays for itself. It is no account's, so none suspended ends it.
const ASK_BY_ITSELF: &str = "INSERT INTO carry_spaces (carry, account, is_suspended, constitution)
    VALUES (?1, '', 0, x'') ON CONFLICT (carry) DO NOTHING";

async fn hold_by_itself(
    connection: &mut SqliteConnection,
    asks_by: &ContentId,
    space: &NewSpace,
    is_lost: bool,
) -> Result<(), StoreError> {
    let asking = sqlx::query(ASK_BY_ITSELF).bind(asks_by.digest().as_slice());
    asking
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    passes::ask(connection, asks_by, OWN_PASS, &asked_by_itself(space)).await?;
    if is_lost {
        make(connection, &[space.space], true).await?;
    }
    settle(connection, &[space.space]).await
}

async fn attach_carry_space(
    connection: &mut SqliteConnection,
    carry: &Carry,
    space: &NewSpace,
    is_lost: bool,
) -> Result<(), StoreError> {
    sqlx::query(ATTACH)
        .bind(carry.space.digest().as_slice())
        .bind(carry.account.to_string())
        .bind(space.read_key.map(|key| key.to_string()))
        .bind(space.constitution.as_slice())
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    if is_lost {
        make(connection, &[carry.space], true).await?;
    }
    settle(connection, &[carry.space]).await?;
    // A new invite may open passes that the previous one did not.
    passes::note_all(connection, &carry.space).await?;
    enqueue(connection, &[carry.space], ChangeKind::Hosting).await
}

/// Has what a carry space asked for be kept for so long.
pub(super) const KEEP_UNTIL: &str =
    "UPDATE spaces SET keep_until = max(coalesce(keep_until, 0), ?2),
        pass_key = coalesce(
            (SELECT nullif(key, ?3) FROM passes INDEXED BY passes_by_space
             WHERE space = spaces.id AND carry = ?1),
            pass_key
        )
    WHERE id IN (
        SELECT carry FROM carry_spaces WHERE carry = ?1
        UNION ALL
        SELECT space FROM passes WHERE carry = ?1 AND waits = 0
    )";

/// Stops holding a carry space, and what its passes name, for the subscription that had it attached,
/// unless another has it too.
pub(super) async fn detach(
    connection: &mut SqliteConnection,
    subscription: &SubscriptionId,
    carry: &ContentId,
    delete_at: u64,
) -> Result<(), StoreError> {
    let carry_id = carry.digest().as_slice();
    let is_others: bool =
        sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM subscriptions WHERE carry = ?1)")
            .bind(carry_id)
            .fetch_one(&mut *connection)
            .await
            .map_err(store_error)?;
    if is_others {
        return Ok(());
    }
    sqlx::query(KEEP_UNTIL)
        .bind(carry_id)
        .bind(to_integer(delete_at))
        .bind(OWN_PASS)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let passed: Vec<Vec<u8>> =
        sqlx::query_scalar("DELETE FROM passes WHERE carry = ?1 RETURNING space")
            .bind(carry_id)
            .fetch_all(&mut *connection)
            .await
            .map_err(store_error)?;
    for statement in [
        "DELETE FROM changed_passes WHERE carry = ?1",
        "DELETE FROM carry_spaces WHERE carry = ?1",
    ] {
        let deleting = sqlx::query(statement).bind(carry_id);
        deleting
            .execute(&mut *connection)
            .await
            .map_err(store_error)?;
    }
    let mut spaces = vec![*carry];
    for space in passed {
        spaces.push(id(&space)?);
    }
    settle(connection, &spaces).await?;
    tag_detached(connection, &spaces, subscription).await
}
