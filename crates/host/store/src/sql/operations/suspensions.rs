//! Suspended accounts, subscriptions, spaces and client addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::hex;

use super::attachments::PauseChange;
use super::{hosting_state, reviews, subscription_row, subscriptions};
use crate::codec;
use crate::error::{StoreFuture, StoreResult, corrupt};
use crate::middleware::Operation;
use crate::model::SuspensionTarget;
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::row::{FromRow, Row};

// The values of `suspensions.kind`. Rows sort by kind and name as `SuspensionTarget` does.
const ACCOUNT: i64 = 0;
const SPACE: i64 = 1;
const IPV4: i64 = 2;
const IPV6: i64 = 3;
const SUBSCRIPTION: i64 = 4;

const INSERT: &str = "INSERT INTO suspensions (kind, name, space) VALUES ($1, $2, $3)
    ON CONFLICT (kind, name) DO NOTHING";

const DELETE: &str =
    "DELETE FROM suspensions WHERE kind = $1 AND name = $2 AND space IS NOT DISTINCT FROM $3";

pub(crate) const PAGE: &str = "SELECT kind, name FROM suspensions
    WHERE (kind, name) > ($1, $2) ORDER BY kind, name LIMIT $3";

/// Suspended accounts, subscriptions, spaces and client addresses.
impl Store {
    /// Starts or ends a suspension. False if nothing changed. The affected spaces are neither
    /// hosted nor deleted while it lasts. The subscriptions of the account or space record it too,
    /// which pauses their charges and backs it up.
    pub fn set_suspended<'a>(
        &'a self,
        target: &'a SuspensionTarget,
        is_suspended: bool,
    ) -> StoreFuture<'a, bool> {
        let op = Operation::new("set_suspended", "subscriptions");
        self.run(op, async move {
            let (kind, name) = primary_key(target);
            let space = match target {
                SuspensionTarget::Space(space) => Some(*space),
                _ => None,
            };
            let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
            let sql = if is_suspended { INSERT } else { DELETE };
            if tx.execute(sql, &[&kind, &name, &space]).await? == 0 {
                tx.roll_back().await?;
                return Ok(false);
            }
            let subscribers: Vec<Subscription> = match target {
                SuspensionTarget::Account(account) => {
                    tx.fetch_all(subscriptions::BY_ACCOUNT, &[account]).await?
                }
                SuspensionTarget::Space(space) => {
                    let id = SubscriptionId::Space(*space);
                    tx.fetch_all(subscriptions::BY_ID, &[&id]).await?
                }
                SuspensionTarget::Subscription(key) => {
                    let id = SubscriptionId::Account(*key);
                    tx.fetch_all(subscriptions::BY_ID, &[&id]).await?
                }
                SuspensionTarget::Address(_) => Vec::new(),
            };
            let (mut affected, mut pauses) = (Vec::from_iter(space), Vec::new());
            for mut subscription in subscribers.iter().cloned() {
                let replaces = Some(subscription.revision);
                match target {
                    SuspensionTarget::Subscription(_) => {
                        subscription.lifecycle.has_own_suspension = is_suspended
                    }
                    _ => subscription.lifecycle.is_suspended = is_suspended,
                }
                subscription.revision += 1;
                subscription_row::write(&mut tx, subscriptions::UPDATE, &subscription, replaces)
                    .await?;
                if let Some(carry) = &subscription.carry {
                    pauses.extend(PauseChange::prepare(&mut tx, carry.space, None).await?);
                }
            }
            affected.extend(pauses.iter().flat_map(|pause| &pause.spaces));
            let locked = tx.lock_spaces(&affected).await?;
            for pause in pauses {
                pause.apply(&mut tx, &locked).await?;
            }
            for subscription in &subscribers {
                reviews::request(&mut tx, Some(&subscription.id), None).await?;
            }
            if let Some(space) = space {
                hosting_state::recompute(&mut tx, &[space], &locked).await?;
                tx.execute(reviews::REQUEST_FOR_SPACE, &[&space]).await?;
            }
            tx.commit().await?;
            Ok(true)
        })
    }

    /// Keeps a space until at least `until` (seconds since 1970) if nothing references it.
    pub fn retain_space<'a>(&'a self, space: &'a ContentId, until: u64) -> StoreFuture<'a, ()> {
        let op = Operation::new("retain_space", "subscriptions");
        self.run(op, async move {
            let mut tx = self.begin_hosting().await?;
            let locked = tx.lock_spaces(&[*space]).await?;
            let sql = "UPDATE spaces SET retain_until = $2 WHERE id = $1 AND retain_until < $2";
            tx.execute(sql, &[space, &until]).await?;
            hosting_state::recompute(&mut tx, &[*space], &locked).await?;
            tx.commit().await
        })
    }

    /// Whether `target` is suspended.
    pub fn is_suspended<'a>(&'a self, target: &'a SuspensionTarget) -> StoreFuture<'a, bool> {
        let op = Operation::new("is_suspended", "subscriptions");
        self.run(op, async move {
            let (kind, name) = primary_key(target);
            let sql = "SELECT EXISTS (SELECT 1 FROM suspensions WHERE kind = $1 AND name = $2)";
            self.read_one(sql, &[&kind, &name]).await
        })
    }

    /// At most `limit` suspensions after `after`, in order.
    pub fn suspensions<'a>(
        &'a self,
        after: Option<&'a SuspensionTarget>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<SuspensionTarget>> {
        let op = Operation::new("suspensions", "subscriptions");
        self.run(op, async move {
            let (kind, name) = after.map_or((-1, String::new()), primary_key);
            self.read_all(PAGE, &[&kind, &name, &limit]).await
        })
    }
}

fn primary_key(target: &SuspensionTarget) -> (i64, String) {
    match target {
        SuspensionTarget::Account(did) => (ACCOUNT, did.to_string()),
        SuspensionTarget::Subscription(key) => (SUBSCRIPTION, key.to_string()),
        SuspensionTarget::Space(space) => (SPACE, space.to_string()),
        SuspensionTarget::Address(IpAddr::V4(address)) => (IPV4, hex::encode(&address.octets())),
        SuspensionTarget::Address(IpAddr::V6(address)) => (IPV6, hex::encode(&address.octets())),
    }
}

impl FromRow for SuspensionTarget {
    fn from_row(row: Row) -> StoreResult<SuspensionTarget> {
        let name: &str = row.get(1)?;
        let target = match row.get(0)? {
            ACCOUNT => Some(SuspensionTarget::Account(codec::did(name)?)),
            SUBSCRIPTION => Some(SuspensionTarget::Subscription(codec::did(name)?)),
            SPACE => ContentId::parse(name).ok().map(SuspensionTarget::Space),
            IPV4 => hex::decode_exact::<4>(name)
                .map(|octets| SuspensionTarget::Address(Ipv4Addr::from(octets).into())),
            IPV6 => hex::decode_exact::<16>(name)
                .map(|octets| SuspensionTarget::Address(Ipv6Addr::from(octets).into())),
            _ => None,
        };
        target.ok_or_else(|| corrupt("a suspension entry is malformed"))
    }
}
