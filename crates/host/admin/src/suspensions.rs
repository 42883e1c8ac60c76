//! Suspending accounts, subscriptions, spaces and client addresses, and taking spaces down.
//!
//! A takedown is the suspension of a known space with a reason, optionally followed by its erasure.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::{Extension, Json};
use billing::subscription::Subscription;
use limits::AddressKey;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use serde::{Deserialize, Serialize};
use store::{Decision, DecisionContent, DecisionKey, Scope, SuspensionTarget, Topic};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::spaces::parse_space;
use super::{Admin, PAGE_SIZE, SpaceView};

/// In a suspension's target, this prefix marks a DID as a subscription's id. A DID without the
/// prefix always means an account.
pub(super) const SUBSCRIPTION_PREFIX: &str = "subscription:";

const MAX_REASON_LENGTH: usize = 500;

/// A suspension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SuspendedView {
    /// The kind of target. A suspended account cannot attach, and its carry spaces and passes have
    /// no effect. A suspended space is not served, but its data is kept. Connections from a
    /// suspended address are closed and refused.
    pub kind: SuspendedKind,
    /// The account's DID, `subscription:` and its DID, the space's id or the IP address. An IPv6
    /// address covers its /64.
    pub id: String,
    /// The reason that the operator gave. Users do not see it.
    pub reason: Option<String>,
    /// The operator who suspended the target or, in the response to a lift, who lifted the
    /// suspension.
    pub by: String,
    /// When that happened, in seconds since 1970.
    pub at: u64,
    /// Whether the suspension is not in effect yet, because a restore has yet to read the account's
    /// passes. The host reads them first, and then applies the suspension.
    pub is_pending: bool,
}

/// A request to take a space down.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TakedownRequest {
    /// One line of up to 500 characters, for other operators.
    pub reason: String,
    /// Whether to delete the space's data too, for good.
    #[serde(default)]
    pub erase: bool,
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

impl SuspendedView {
    /// Describes a suspension that is not in effect yet.
    pub const PENDING: &str =
        "pending: the account's spaces are served until the restore has read its passes";

    /// Describes a suspension. Returns `None` if `decision` is of another kind.
    pub(super) fn of(decision: Decision) -> Option<SuspendedView> {
        let DecisionContent::Suspension(target, reason) = decision.content else {
            return None;
        };
        Some(SuspendedView::new(target, reason, decision.by, decision.at))
    }

    pub fn new(
        target: SuspensionTarget,
        reason: Option<String>,
        by: String,
        at: u64,
    ) -> SuspendedView {
        let (kind, id) = match target {
            SuspensionTarget::Account(did) => (SuspendedKind::Account, did.to_string()),
            SuspensionTarget::Subscription(key) => (
                SuspendedKind::Subscription,
                format!("{SUBSCRIPTION_PREFIX}{key}"),
            ),
            SuspensionTarget::Space(space) => (SuspendedKind::Space, space.to_string()),
            SuspensionTarget::Address(address) => (SuspendedKind::Address, address.to_string()),
        };
        SuspendedView {
            kind,
            id,
            reason,
            by,
            at,
            is_pending: false,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListSuspensionsQuery {
    /// The last id of the previous page.
    #[serde(default)]
    pub(super) after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SuspendQuery {
    /// One line of up to 500 characters, for other operators.
    #[serde(default)]
    reason: Option<String>,
}

/// Lists up to 500 suspensions: accounts, then spaces, addresses and subscriptions.
#[utoipa::path(
    get,
    path = "/admin/suspensions",
    params(ListSuspensionsQuery),
    responses((status = OK, body = Vec<SuspendedView>), AdminError)
)]
pub(super) async fn list_suspensions(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<ListSuspensionsQuery>,
) -> Result<Json<Vec<SuspendedView>>, AdminError> {
    let after = query.after.as_deref().map(parse_target).transpose()?;
    let targets = admin.store.suspensions(after.as_ref(), PAGE_SIZE).await?;
    let pending = admin.pending_suspensions().await?;
    let views = targets.into_iter().filter_map(|decision| {
        Some(SuspendedView {
            is_pending: pending.contains(&decision.content.key().id()),
            ..SuspendedView::of(decision)?
        })
    });
    Ok(Json(views.collect()))
}

/// Suspends an account (by its DID), one subscription (as `subscription:DID`), a space or an IP
/// address.
#[utoipa::path(
    put,
    path = "/admin/suspensions/{target}",
    params(SuspendQuery),
    responses((status = OK, body = SuspendedView), AdminError)
)]
pub(super) async fn suspend(
    Extension(admin): Extension<Arc<Admin>>,
    Path(target): Path<String>,
    Query(query): Query<SuspendQuery>,
) -> Result<Json<SuspendedView>, AdminError> {
    let target = parse_target(&target)?;
    admin.check_kind(target).await?;
    admin
        .suspend(target, query.reason.as_deref())
        .await
        .map(Json)
}

/// Suspends a known space with a reason, and optionally erases it. Lifting the suspension ends the
/// takedown.
#[utoipa::path(
    post,
    path = "/admin/spaces/{space}/takedown",
    responses((status = OK, body = SpaceView), AdminError)
)]
pub(super) async fn take_down(
    Extension(admin): Extension<Arc<Admin>>,
    Path(space): Path<String>,
    Json(request): Json<TakedownRequest>,
) -> Result<Json<SpaceView>, AdminError> {
    let space = parse_space(&space)?;
    let reason = parse_reason(&request.reason)?;
    let before = admin.space(space).await?;
    if request.erase
        && before
            .references
            .iter()
            .any(|reference| reference.is_carry_space)
    {
        return Err(AdminError::conflict(
            "this is a carry space, which lists an account's other spaces: erase the subscription that attached it instead",
        ));
    }

    let event = AuditEvent::new(if request.erase {
        "takedown erase"
    } else {
        "takedown"
    });
    let caller = Arc::clone(&admin);
    let target = SuspensionTarget::Space(space);
    let update = admin.audited_decision(
        event.target(space).detail(&reason),
        DecisionKey::suspension(&target),
        async move {
            caller
                .decide(&DecisionContent::Suspension(target, Some(reason)))
                .await?;

            let by = &caller.operator.name;
            let at = (caller.clock)();
            if !request.erase {
                return caller.propagate(target).await;
            }

            caller.store.erase_space(&space, by, at).await?;
            let backup = caller.back_up_erasures().await;
            caller.propagate(target).await.and(backup)
        },
    );
    update.await?;
    admin.space(space).await.map(Json)
}

/// Lifts the suspension of an account, a subscription, a space or an address.
#[utoipa::path(
    delete,
    path = "/admin/suspensions/{target}",
    responses((status = OK, body = SuspendedView), AdminError)
)]
pub(super) async fn lift_suspension(
    Extension(admin): Extension<Arc<Admin>>,
    Path(target): Path<String>,
) -> Result<Json<SuspendedView>, AdminError> {
    let target = parse_target(&target)?;
    if !admin.store.is_suspended(&target).await? {
        admin.check_kind(target).await?;
    }
    admin.resume(target).await.map(Json)
}

impl Admin {
    /// Suspends `target`, and waits until the suspension is in effect or is known to be pending. If
    /// `reason` is `None`, an existing suspension keeps its reason.
    pub(super) async fn suspend(
        self: &Arc<Self>,
        target: SuspensionTarget,
        reason: Option<&str>,
    ) -> Result<SuspendedView, AdminError> {
        let reason = reason.map(parse_reason).transpose()?;
        let view = SuspendedView::new(
            target,
            reason.clone(),
            self.operator.name.clone(),
            (self.clock)(),
        );

        let mut event = AuditEvent::new("suspend").target(&view.id);
        if let Some(reason) = &reason {
            event = event.detail(reason);
        }
        let admin = Arc::clone(self);
        let update = self.audited_decision(event, DecisionKey::suspension(&target), async move {
            if reason.is_some() || !admin.store.is_suspended(&target).await? {
                admin
                    .decide(&DecisionContent::Suspension(target, reason))
                    .await?;
            }
            admin.propagate(target).await
        });
        update.await?;

        let is_pending = self.is_suspension_pending(&[target]).await?;
        Ok(SuspendedView { is_pending, ..view })
    }

    /// Whether the suspension of any of `targets` is stored, but not in effect yet.
    pub(super) async fn is_suspension_pending(
        &self,
        targets: &[SuspensionTarget],
    ) -> Result<bool, AdminError> {
        let pending = self.pending_suspensions().await?;
        let is_pending = |target| pending.contains(&DecisionKey::suspension(target).id());
        Ok(targets.iter().any(is_pending))
    }

    /// Returns the decision ids of the pending suspensions.
    async fn pending_suspensions(&self) -> Result<HashSet<ContentId>, AdminError> {
        let pending = self.store.pending_suspensions().await?;
        Ok(pending.into_iter().map(|(id, _)| id).collect())
    }

    pub(super) async fn resume(
        self: &Arc<Self>,
        target: SuspensionTarget,
    ) -> Result<SuspendedView, AdminError> {
        let view = SuspendedView::new(target, None, self.operator.name.clone(), (self.clock)());
        let admin = Arc::clone(self);
        let update = self.audited_decision(
            AuditEvent::new("resume").target(&view.id),
            DecisionKey::suspension(&target),
            async move {
                if let (SuspensionTarget::Space(space), Some(service)) = (&target, &admin.service) {
                    // The space's references may have ended during the suspension, so give the space a
                    // new retention period.
                    admin
                        .store
                        .retain_space(space, service.time().delete_at().await?)
                        .await?;
                }
                admin
                    .store
                    .withdraw(&DecisionContent::Suspension(target, None))
                    .await?;
                admin.propagate(target).await
            },
        );
        update.await.map(|()| view)
    }

    /// Applies a stored suspension of `target`, or its lifting, and waits until it is in effect.
    /// Call this even if the request stored no change. An earlier request may have stored the same
    /// change and then timed out in this function, so the change may not be in effect yet.
    async fn propagate(&self, target: SuspensionTarget) -> Result<(), AdminError> {
        let own = async |id| {
            let found = self.store.subscription(&id).await;
            found.map(|subscription| subscription.into_iter().collect::<Vec<_>>())
        };
        let (subscriptions, scope) = match target {
            SuspensionTarget::Address(_) => {
                self.control.publish(Topic::Addresses).await;
                return Ok(self.addresses.reload().await?);
            }
            SuspensionTarget::Account(did) => (
                self.store.subscriptions_of(&did).await?,
                Scope::Account(did),
            ),
            SuspensionTarget::Subscription(key) => {
                let id = SubscriptionId::Account(key);
                (own(id).await?, Scope::Subscription(id))
            }
            SuspensionTarget::Space(space) => (
                own(SubscriptionId::Space(space)).await?,
                Scope::Space(space),
            ),
        };

        self.review_all(subscriptions).await?;
        Ok(self.control.wait_applied(scope).await?)
    }

    /// Reviews and backs up `subscriptions` after an operator's decision that affects them. The
    /// review stops or resumes their service and their charges.
    pub(super) async fn review_all(
        &self,
        subscriptions: Vec<Subscription>,
    ) -> Result<(), AdminError> {
        if let Some(service) = &self.service {
            for subscription in subscriptions {
                service.reviewer().review_now(&subscription.id).await?;
                // Ignore a failed backup, because the leader retries it.
                let _ = service.backups().back_up(&subscription.id).await;
            }
        }
        Ok(())
    }

    /// Fails if `target` is an account whose DID actually belongs to a subscription, or is a
    /// subscription that does not exist. Suspending such a target would have no effect.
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
                    "this DID is a subscription's, not an account's: use `{SUBSCRIPTION_PREFIX}{did}`"
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the targets whose suspension affects `subscription`.
pub(super) fn targets_of(subscription: &Subscription) -> Vec<SuspensionTarget> {
    let mut targets = vec![match subscription.id {
        SubscriptionId::Account(key) => SuspensionTarget::Subscription(key),
        SubscriptionId::Space(space) => SuspensionTarget::Space(space),
    }];
    if let Some(carry) = &subscription.carry {
        targets.push(SuspensionTarget::Account(carry.account));
    }
    targets
}

fn parse_reason(text: &str) -> Result<String, AdminError> {
    parse_line(text, "reason")
}

/// Trims and checks a text that an operator writes for other operators. The error calls it `noun`.
pub(super) fn parse_line(text: &str, noun: &str) -> Result<String, AdminError> {
    let text = text.trim();
    if !(1..=MAX_REASON_LENGTH).contains(&text.chars().count()) || text.contains(char::is_control) {
        let message =
            format!("expected a {noun} of one line and 1 to {MAX_REASON_LENGTH} characters");
        return Err(AdminError::invalid(message));
    }
    Ok(text.to_owned())
}

pub fn parse_target(text: &str) -> Result<SuspensionTarget, AdminError> {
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
