//! Subscriptions as the operator sees and changes them.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use hosting::policy::Policy;
use hosting::subscription::{Carry, Subscription, SubscriptionId};
use minca_record::json::GREATEST_WHOLE_NUMBER;
use serde::{Deserialize, Serialize};
use store::{SubscriptionChange, Suspended, Written, room_of};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::subscription_views::{RoomView, SubscriptionDetails, SubscriptionView};
use super::{Admin, PAGE};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SubscriptionPage {
    /// Only subscriptions after this one.
    #[serde(default)]
    after: Option<String>,
}

/// What a subscription's spaces may take.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaRequest {
    /// In bytes.
    pub bytes: u64,
}

/// Until when a subscription is paid.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PaidUntilRequest {
    /// In seconds since 1970.
    pub at: u64,
}

/// Subscriptions by id: at most 500.
#[utoipa::path(
    get,
    path = "/admin/subscriptions",
    responses((status = OK, body = Vec<SubscriptionView>), AdminError)
)]
pub(super) async fn subscriptions(
    State(admin): State<Arc<Admin>>,
    Query(page): Query<SubscriptionPage>,
) -> Result<Json<Vec<SubscriptionView>>, AdminError> {
    let policy = admin.service()?.policy();
    let after = page.after.as_deref().map(parse_id).transpose()?;
    let found = admin.hosting.subscriptions(after.as_ref(), PAGE).await?;
    let now = (admin.clock)();
    let found = found.iter();
    Ok(Json(
        found
            .map(|it| SubscriptionView::of(it, policy, now))
            .collect(),
    ))
}

/// One subscription, with what it has carried.
#[utoipa::path(
    get,
    path = "/admin/subscriptions/{id}",
    responses((status = OK, body = SubscriptionDetails), AdminError)
)]
pub(super) async fn subscription(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
) -> Result<Json<SubscriptionDetails>, AdminError> {
    let policy = admin.service()?.policy();
    let found = admin.find(&parse_id(&id)?).await?;
    let room = admin.room_of(&found, policy).await?;
    let subscription = SubscriptionView::of(&found, policy, (admin.clock)());
    Ok(Json(SubscriptionDetails { subscription, room }))
}

/// Sets what a subscription's spaces may take.
#[utoipa::path(
    put,
    path = "/admin/subscriptions/{id}/quota",
    responses((status = OK, body = SubscriptionView), AdminError)
)]
pub(super) async fn set_quota(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
    Json(request): Json<QuotaRequest>,
) -> Result<Json<SubscriptionView>, AdminError> {
    let bytes = as_whole_number(request.bytes)?;
    admin.change_quota(&id, Some(bytes)).await
}

/// Has a subscription's spaces take what those of all others may.
#[utoipa::path(
    delete,
    path = "/admin/subscriptions/{id}/quota",
    responses((status = OK, body = SubscriptionView), AdminError)
)]
pub(super) async fn unset_quota(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
) -> Result<Json<SubscriptionView>, AdminError> {
    admin.change_quota(&id, None).await
}

/// Sets until when a subscription is paid, be it later or earlier than before. One that the host
/// doesn't know yet is made: the account can have its spaces carried from then on, or the space itself
/// (08 §8.2).
#[utoipa::path(
    put,
    path = "/admin/subscriptions/{id}/paid-until",
    responses((status = OK, body = SubscriptionView), AdminError)
)]
pub(super) async fn set_paid_until(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
    Json(request): Json<PaidUntilRequest>,
) -> Result<Json<SubscriptionView>, AdminError> {
    let at = as_whole_number(request.at)?;
    let event = AuditEvent::new("paid-until").detail(at);
    let change = move |it: &mut Subscription| it.paid_until = at;
    admin.change(&id, event, Unknown::IsMade, change).await
}

/// What becomes of a change of a subscription that the host doesn't know.
#[derive(Clone, Copy)]
enum Unknown {
    IsMade,
    IsRefused,
}

impl Admin {
    async fn find(&self, id: &SubscriptionId) -> Result<Subscription, AdminError> {
        let found = self.hosting.subscription(id).await?;
        found.ok_or_else(|| AdminError::not_found("there is no such subscription"))
    }

    async fn room_of(
        &self,
        subscription: &Subscription,
        policy: &Policy,
    ) -> Result<Option<RoomView>, AdminError> {
        let Some(asks_by) = subscription.asks_by() else {
            return Ok(None);
        };
        let (taken, room) = room_of(&*self.hosting, policy, &asks_by).await?;
        let is_suspended = match (&subscription.carry, subscription.id) {
            (Some(Carry { account, .. }), _) => {
                let account = Suspended::Account(*account);
                self.hosting.is_suspended(&account).await?
            }
            (None, SubscriptionId::Space(space)) => {
                self.hosting.is_suspended(&Suspended::Space(space)).await?
            }
            (None, SubscriptionId::Account(_)) => false,
        };
        Ok(Some(RoomView::of(&room, &taken, is_suspended)))
    }

    async fn change_quota(
        self: Arc<Self>,
        id: &str,
        quota: Option<u64>,
    ) -> Result<Json<SubscriptionView>, AdminError> {
        let service = Arc::clone(self.service()?);
        let told = quota.map_or("default".to_owned(), |bytes| bytes.to_string());
        let event = AuditEvent::new("quota").detail(told);
        let change = move |it: &mut Subscription| it.quota = quota;
        let changed = self.change(id, event, Unknown::IsRefused, change).await?;
        // SubscriptionService does so every few minutes: what fits into the new quota needn't wait for that.
        service.measure().await?;
        Ok(changed)
    }

    /// Changes a subscription, however many others do at the same time.
    async fn change(
        self: Arc<Self>,
        id: &str,
        event: AuditEvent,
        unknown: Unknown,
        change: impl Fn(&mut Subscription) + Send + 'static,
    ) -> Result<Json<SubscriptionView>, AdminError> {
        let service = Arc::clone(self.service()?);
        let id = parse_id(id)?;
        let admin = Arc::clone(&self);
        let changed = self.audited(event.about(id), async move {
            loop {
                let now = (admin.clock)();
                let before = match unknown {
                    Unknown::IsRefused => Some(admin.find(&id).await?),
                    Unknown::IsMade => admin.hosting.subscription(&id).await?,
                };
                let replaces = before.as_ref().map(|before| before.revision);
                let mut subscription = before.unwrap_or_else(|| Subscription::new(id, now));
                change(&mut subscription);
                subscription.revision += 1;
                let next = SubscriptionChange::new(&subscription, replaces);
                if admin.hosting.write_subscription(&next).await? != Written::Changed {
                    // What the bucket doesn't take now it gets later.
                    service.settle(&id, subscription.revision).await;
                    return Ok(SubscriptionView::of(&subscription, service.policy(), now));
                }
            }
        });
        Ok(Json(changed.await?))
    }
}

/// A subscription's id. One of a space may be written without what it begins with.
fn parse_id(text: &str) -> Result<SubscriptionId, AdminError> {
    let space = super::carried::parse_space(text).map(SubscriptionId::Space);
    space.or_else(|_| SubscriptionId::parse(text).map_err(AdminError::invalid))
}

/// What is told to devices must be a number that they read as it is (02 §1).
fn as_whole_number(number: u64) -> Result<u64, AdminError> {
    if number > GREATEST_WHOLE_NUMBER {
        let why = format!("expected a number up to {GREATEST_WHOLE_NUMBER}");
        return Err(AdminError::invalid(why));
    }
    Ok(number)
}
