//! Suspending accounts, subscriptions, spaces and client addresses.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use limits::AddressKey;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use serde::{Deserialize, Serialize};
use store::{Scope, SuspensionTarget, Topic};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::{Admin, PAGE_SIZE};

/// Marks a DID as the key of a subscription. A bare DID is always an account.
const SUBSCRIPTION_PREFIX: &str = "subscription:";

/// A suspension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SuspendedView {
    /// The kind of target. A suspended account cannot attach, and its carry spaces and passes have no
    /// effect. A suspended space is not served, but its data is kept. Connections from a suspended
    /// address are closed and refused.
    pub kind: SuspendedKind,
    /// The account's DID, `subscription:` and its DID, the space's id or the IP address. An IPv6 address covers its /64.
    pub id: String,
}

/// The kind of a suspension's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SuspendedKind {
    /// Its carry spaces and passes have no effect, and it cannot attach.
    Account,
    /// The space is not served. Its data is kept.
    Space,
    /// Connections from the address are closed and refused.
    Address,
    /// It hosts nothing. Other subscriptions of its account are unaffected.
    Subscription,
}

impl From<SuspensionTarget> for SuspendedView {
    fn from(target: SuspensionTarget) -> SuspendedView {
        let (kind, id) = match target {
            SuspensionTarget::Account(did) => (SuspendedKind::Account, did.to_string()),
            SuspensionTarget::Subscription(key) => (
                SuspendedKind::Subscription,
                format!("{SUBSCRIPTION_PREFIX}{key}"),
            ),
            SuspensionTarget::Space(space) => (SuspendedKind::Space, space.to_string()),
            SuspensionTarget::Address(address) => (SuspendedKind::Address, address.to_string()),
        };
        SuspendedView { kind, id }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListSuspensionsQuery {
    /// The last id of the previous page.
    #[serde(default)]
    after: Option<String>,
}

/// Lists up to 500 suspensions: accounts, then spaces, addresses and subscriptions.
#[utoipa::path(
    get,
    path = "/admin/suspensions",
    params(ListSuspensionsQuery),
    responses((status = OK, body = Vec<SuspendedView>), AdminError)
)]
pub(super) async fn list_suspensions(
    State(admin): State<Arc<Admin>>,
    Query(query): Query<ListSuspensionsQuery>,
) -> Result<Json<Vec<SuspendedView>>, AdminError> {
    let after = query.after.as_deref().map(parse_target).transpose()?;
    let targets = admin.store.suspensions(after.as_ref(), PAGE_SIZE).await?;
    Ok(Json(targets.into_iter().map(SuspendedView::from).collect()))
}

/// Suspends an account (by its DID), one subscription (as `subscription:DID`), a space or an IP address.
#[utoipa::path(
    put,
    path = "/admin/suspensions/{target}",
    responses((status = OK, body = SuspendedView), AdminError)
)]
pub(super) async fn suspend(
    State(admin): State<Arc<Admin>>,
    Path(target): Path<String>,
) -> Result<Json<SuspendedView>, AdminError> {
    let target = parse_target(&target)?;
    admin.check_kind(target).await?;
    admin.set_suspended(target, true).await
}

/// Lifts the suspension of an account, a subscription, a space or an address.
#[utoipa::path(
    delete,
    path = "/admin/suspensions/{target}",
    responses((status = OK, body = SuspendedView), AdminError)
)]
pub(super) async fn lift_suspension(
    State(admin): State<Arc<Admin>>,
    Path(target): Path<String>,
) -> Result<Json<SuspendedView>, AdminError> {
    let target = parse_target(&target)?;
    if !admin.store.is_suspended(&target).await? {
        admin.check_kind(target).await?;
    }
    admin.set_suspended(target, false).await
}

impl Admin {
    pub(super) async fn set_suspended(
        self: Arc<Self>,
        target: SuspensionTarget,
        is_suspended: bool,
    ) -> Result<Json<SuspendedView>, AdminError> {
        let view = SuspendedView::from(target);
        let operation = if is_suspended { "suspend" } else { "resume" };
        let event = AuditEvent::new(operation).target(&view.id);
        let admin = Arc::clone(&self);
        let update = self.audited(event, async move {
            if let (SuspensionTarget::Space(space), Some(service)) = (&target, &admin.service)
                && !is_suspended
            {
                // Its references may have ended during the suspension.
                let until = service.delete_at().await?;
                admin.store.retain_space(space, until).await?;
            }
            // A repeated request changes nothing, but still waits for the workers.
            admin.store.set_suspended(&target, is_suspended).await?;
            match target {
                SuspensionTarget::Address(_) => {
                    admin.control.publish(Topic::Addresses).await;
                    admin.addresses.reload().await?;
                }
                SuspensionTarget::Account(did) => {
                    admin
                        .record_suspension(admin.store.subscriptions_of(&did).await?)
                        .await?;
                    admin.control.wait_applied(Scope::Account(did)).await?
                }
                SuspensionTarget::Subscription(key) => {
                    let id = SubscriptionId::Account(key);
                    admin
                        .record_suspension(Vec::from_iter(admin.store.subscription(&id).await?))
                        .await?;
                    admin.control.wait_applied(Scope::Subscription(id)).await?
                }
                SuspensionTarget::Space(space) => {
                    let own = admin
                        .store
                        .subscription(&SubscriptionId::Space(space))
                        .await?;
                    admin.record_suspension(Vec::from_iter(own)).await?;
                    admin.control.wait_applied(Scope::Space(space)).await?
                }
            }
            Ok(())
        });
        update.await?;
        Ok(Json(view))
    }

    /// Pauses or resumes the charges now, and backs the suspension up.
    async fn record_suspension(&self, subscriptions: Vec<Subscription>) -> Result<(), AdminError> {
        if let Some(service) = &self.service {
            for subscription in subscriptions {
                service.review_now(&subscription.id).await?;
                // The leader retries a backup that fails.
                let _ = service.back_up(&subscription.id).await;
            }
        }
        Ok(())
    }

    /// Refuses a DID that is known only as the other kind, because suspending it would do nothing.
    async fn check_kind(&self, target: SuspensionTarget) -> Result<(), AdminError> {
        let (SuspensionTarget::Account(did) | SuspensionTarget::Subscription(did)) = target else {
            return Ok(());
        };
        let subscription = self
            .store
            .subscription(&SubscriptionId::Account(did))
            .await?;
        match target {
            SuspensionTarget::Subscription(_) if subscription.is_none() => {
                Err(AdminError::not_found(
                    "no subscription has this DID; to suspend an account, give its DID without a prefix",
                ))
            }
            SuspensionTarget::Account(_)
                if subscription.is_some()
                    && self.store.subscriptions_of(&did).await?.is_empty() =>
            {
                Err(AdminError::invalid(format!(
                    "this DID is a subscription's, not an account's: use `{SUBSCRIPTION_PREFIX}{did}`, or the account's DID"
                )))
            }
            _ => Ok(()),
        }
    }
}

fn parse_target(text: &str) -> Result<SuspensionTarget, AdminError> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(SuspensionTarget::Address(AddressKey::of(address).address()));
    }
    if let Ok(space) = ContentId::parse(text) {
        return Ok(SuspensionTarget::Space(space));
    }
    let target = match text.strip_prefix(SUBSCRIPTION_PREFIX) {
        Some(key) => Did::parse(key).map(SuspensionTarget::Subscription),
        None => Did::parse(text).map(SuspensionTarget::Account),
    };
    target.map_err(|_| {
        AdminError::invalid(
            "expected an account DID, `subscription:DID`, a space id or an IP address",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_an_id_determines_its_kind() {
        let did = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
        let space = ContentId::of(b"a space").to_string();
        for (text, kind, id) in [
            (did, SuspendedKind::Account, did),
            (&space, SuspendedKind::Space, &space),
            ("192.0.2.1", SuspendedKind::Address, "192.0.2.1"),
            ("::ffff:192.0.2.1", SuspendedKind::Address, "192.0.2.1"),
            ("2001:db8::1:2:3:4", SuspendedKind::Address, "2001:db8::"),
        ] {
            let view = SuspendedView::from(parse_target(text).unwrap());
            assert_eq!((view.kind, view.id.as_str()), (kind, id), "{text}");
        }
        for text in ["", "192.0.2.1/24", "localhost", "did:key:z6Mk", "space:"] {
            assert!(parse_target(text).is_err(), "{text}");
        }
    }
}
