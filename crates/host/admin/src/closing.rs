//! The routes that close the host down, and that withdraw a closing.

use std::sync::Arc;

use axum::extract::Query;
use axum::{Extension, Json};
use billing::closing::Closing;
use control_plane::wording::{FormatNumber, describe_closing_for_staff};
use serde::{Deserialize, Serialize};
use store::{DecisionKey, Purpose};
use utoipa::{IntoParams, ToSchema};

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;

/// The host's closing date, and what remains to be done. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClosingView {
    /// The last second of service. Null if the host is not closing.
    pub date: Option<u64>,
    /// When the last stated deletion date has passed. A notice that is postponed moves it.
    pub deletable_at: Option<u64>,
    /// The subscriptions that have data here.
    pub subscriptions: u64,
    /// The subscriptions with a monthly payment that is not cancelled.
    pub monthly_payments: u64,
    /// The subscriptions that an operator has granted time beyond the date.
    pub later_grants: u64,
    /// The same in words.
    pub summary: String,
}

/// A closing date.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClosingRequest {
    /// The last second of service, in seconds since 1970.
    pub date: u64,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PreviewQuery {
    /// Previews a closing at this time, in seconds since 1970.
    #[serde(default)]
    date: Option<u64>,
}

/// Returns the closing date, or previews one. It reads every subscription.
#[utoipa::path(get, path = "/admin/closing", params(PreviewQuery), responses((status = OK, body = ClosingView), AdminError))]
pub(super) async fn get_closing(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<PreviewQuery>,
) -> Result<Json<ClosingView>, AdminError> {
    let clocks = admin.service()?.time().read_clocks().await?;
    let mut closing = admin.store.closing().await?;
    if let Some(date) = query.date {
        closing
            .announce(date, clocks)
            .map_err(AdminError::invalid)?;
    }
    admin.closing_view(closing).await.map(Json)
}

/// Closes the host down on a date that is at least 31 days away, or postpones its closing. From now
/// on it charges nothing, takes no payments and pauses the monthly ones. Every address is mailed.
#[utoipa::path(put, path = "/admin/closing", responses((status = OK, body = ClosingView), AdminError))]
pub(super) async fn set_closing(
    Extension(admin): Extension<Arc<Admin>>,
    Json(request): Json<ClosingRequest>,
) -> Result<Json<ClosingView>, AdminError> {
    admin.decide_closing(Some(request.date)).await.map(Json)
}

/// Withdraws the closing. Charges and monthly payments resume, and everyone gets the grace period.
#[utoipa::path(delete, path = "/admin/closing", responses((status = OK, body = ClosingView), AdminError))]
pub(super) async fn withdraw_closing(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<Json<ClosingView>, AdminError> {
    admin.decide_closing(None).await.map(Json)
}

impl Admin {
    /// Announces `date`, or withdraws the closing if that is `None`.
    async fn decide_closing(
        self: &Arc<Self>,
        date: Option<u64>,
    ) -> Result<ClosingView, AdminError> {
        let service = Arc::clone(self.service()?);
        // The bucket may have a closing date that the database lacks.
        self.store.permit(Purpose::ChargeNewPrices).await??;

        let detail = date.map_or("withdrawn".to_owned(), u64::date);
        let event = AuditEvent::new("close").detail(detail);
        let admin = Arc::clone(self);
        let update = self.audited_decision(event, DecisionKey::closing(), async move {
            let clocks = service.time().read_clocks().await?;
            let change = |closing: &mut Closing| match date {
                Some(date) => closing.announce(date, clocks),
                None => {
                    closing.withdraw(clocks);
                    Ok(())
                }
            };
            let by = &admin.operator.name;
            let changed = admin.store.change_closing(change, by, (admin.clock)());
            changed.await?.map_err(AdminError::invalid)?;
            Ok(service.refresh_policy().await?)
        });
        update.await?;
        self.closing_view(self.store.closing().await?).await
    }

    async fn closing_view(&self, closing: Closing) -> Result<ClosingView, AdminError> {
        let date = closing.date();
        let policy = self.service()?.policy();
        let remains = self.store.remains_after(date.unwrap_or(u64::MAX)).await?;
        Ok(ClosingView {
            date,
            deletable_at: date.map(|date| remains.deletable_at(date, &policy)),
            subscriptions: remains.subscriptions,
            monthly_payments: remains.monthly_payments,
            later_grants: remains.later_grants,
            summary: date.map_or("The host is not closing.".to_owned(), |date| {
                let deletable_at = remains.deletable_at(date, &policy);
                describe_closing_for_staff(date, deletable_at, remains.monthly_payments)
            }),
        })
    }
}
