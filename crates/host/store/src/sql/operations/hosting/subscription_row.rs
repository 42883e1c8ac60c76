//! The mapping between a [`Subscription`] and its row.

use billing::subscription::{JsonText, Lifecycle, ReferenceInvoice, Subscription, UnknownMember};
use minca_hosting::subscription::Carry;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::error::{StoreResult, corrupt};
use crate::model::{RecordKey, SubscriptionMatch, SubscriptionWithNotice};
use crate::sql::operations::backup::records;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;

/// The columns of `subscriptions` that [`SubscriptionMatch::from_row`] decodes.
macro_rules! subscription_columns {
    () => {
        "id, paid_until, created_at, revision, invoice_at, quota, carry_space, details,
            (SELECT state FROM balances WHERE balances.id = subscriptions.id) AS ledger, bytes"
    };
}
pub(in crate::sql) use subscription_columns;

/// Selects the [`subscription_columns`] of the subscriptions that match `$filter`.
macro_rules! select_subscriptions {
    (where $filter:literal) => {
        concat!(
            "SELECT ",
            $crate::sql::operations::hosting::subscription_row::subscription_columns!(),
            " FROM subscriptions WHERE ",
            $filter
        )
    };
}
pub(in crate::sql) use select_subscriptions;

pub(crate) const BY_CARRY_SPACE: &str = select_subscriptions!(where "carry_space = $1 ORDER BY id");

/// The JSON in the `details` column: the fields that no statement inspects.
#[derive(Serialize, Deserialize)]
struct Details {
    /// The DID of the carry space's account, and the invite that gives the host the carry space's
    /// key. `None` if no carry space is attached.
    carry: Option<(String, Box<str>)>,
    pass: Option<String>,
    invoice: Option<String>,
    #[serde(default)]
    lifecycle: Lifecycle,
    /// The fields of the subscription's JSON that this release does not recognize. Each entry has
    /// the field's name, its JSON text, and whether it was encrypted.
    unknown: Vec<(Box<str>, String, bool)>,
}

/// Writes a subscription like [`write_backed_up`], and then queues the backup of the new revision.
pub(in crate::sql) async fn write(
    tx: &mut Transaction<'_>,
    sql: &'static str,
    subscription: &Subscription,
    replaces: Option<u64>,
) -> StoreResult<bool> {
    let is_written = write_backed_up(tx, sql, subscription, replaces).await?;
    if is_written {
        let key = RecordKey::subscription(&subscription.id);
        records::queue_backup(tx, &key, subscription.revision, replaces).await?;
    }
    Ok(is_written)
}

/// Writes a subscription with the statement `sql`, without queueing a backup. Returns whether a row
/// was written. In the statement, `$1` to `$8` are the subscription's columns in the order of
/// [`select_subscriptions`], and `$9` is `replaces`. `$10` to `$14` are `kept_until`, `is_ended`,
/// `has_renewal`, `excused_until` and `charged_until`.
pub(super) async fn write_backed_up(
    tx: &mut Transaction<'_>,
    sql: &'static str,
    subscription: &Subscription,
    replaces: Option<u64>,
) -> StoreResult<bool> {
    let params: Params = &[
        &subscription.id,
        &subscription.paid_until,
        &subscription.created_at,
        &subscription.revision,
        &subscription
            .invoice
            .as_ref()
            .map(|invoice| invoice.issued_at),
        &subscription.quota,
        &subscription.referrer_id(),
        &encode_details(subscription)?,
        &replaces,
        &subscription.lifecycle.retention.kept_until(),
        &!subscription.lifecycle.is_in_service(),
        &!subscription.lifecycle.renewals.is_empty(),
        &subscription.lifecycle.excused_until,
        &subscription.lifecycle.retention.charged_until(),
    ];
    Ok(tx.execute(sql, params).await? > 0)
}

fn encode_details(subscription: &Subscription) -> StoreResult<Vec<u8>> {
    let text = |json: &JsonText| json.as_str().to_owned();
    let carry = subscription.carry.as_ref();
    let invoice = subscription.invoice.as_ref();
    let unknown = subscription.unknown.iter();
    let unknown =
        unknown.map(|(name, member)| (name.clone(), text(&member.json), member.is_sealed));
    let details = Details {
        carry: carry.map(|carry| (carry.account.to_string(), carry.invite.clone())),
        pass: subscription.pass.as_ref().map(text),
        invoice: invoice.map(|invoice| text(&invoice.json)),
        lifecycle: subscription.lifecycle.clone(),
        unknown: unknown.collect(),
    };
    serde_json::to_vec(&details).map_err(|_| corrupt("a subscription cannot be serialized as JSON"))
}

impl FromRow for Subscription {
    fn from_row(row: Row) -> StoreResult<Subscription> {
        let details: Details = serde_json::from_slice(row.get("details")?)
            .map_err(|_| corrupt("a subscription's details are malformed"))?;
        let invoice = match (details.invoice, row.get("invoice_at")?) {
            (Some(text), Some(issued_at)) => Some(ReferenceInvoice {
                issued_at,
                json: parse_json(&text)?,
            }),
            _ => None,
        };
        let carry = match (details.carry, row.get("carry_space")?) {
            (Some((account, invite)), Some(space)) => Some(Carry {
                account: codec::did(&account)?,
                space,
                invite,
            }),
            _ => None,
        };
        let unknown = details.unknown.into_iter().map(|(name, text, is_sealed)| {
            let json = parse_json(&text)?;
            Ok((name, UnknownMember { json, is_sealed }))
        });
        let ledger: Option<&[u8]> = row.get("ledger")?;
        Ok(Subscription {
            ledger: ledger.map(decode_ledger).transpose()?.unwrap_or_default(),
            id: row.get("id")?,
            paid_until: row.get("paid_until")?,
            created_at: row.get("created_at")?,
            revision: row.get("revision")?,
            quota: row.get("quota")?,
            carry,
            pass: details.pass.as_deref().map(parse_json).transpose()?,
            invoice,
            lifecycle: details.lifecycle,
            unknown: unknown.collect::<StoreResult<_>>()?,
        })
    }
}

impl FromRow for SubscriptionMatch {
    fn from_row(row: Row) -> StoreResult<SubscriptionMatch> {
        Ok(SubscriptionMatch {
            bytes: row.get("bytes")?,
            subscription: Subscription::from_row(row)?,
        })
    }
}

impl FromRow for SubscriptionWithNotice {
    fn from_row(row: Row) -> StoreResult<SubscriptionWithNotice> {
        Ok(SubscriptionWithNotice {
            position: (row.get("sweep_at")?, row.get("id")?),
            found: SubscriptionMatch::from_row(row)?,
        })
    }
}

pub(super) fn decode_ledger<T: DeserializeOwned>(json: &[u8]) -> StoreResult<T> {
    serde_json::from_slice(json).map_err(|_| corrupt("a ledger entry or balance is malformed"))
}

fn parse_json(text: &str) -> StoreResult<JsonText> {
    JsonText::parse(text).ok_or_else(|| corrupt("a subscription field is not valid JSON"))
}
