//! The routes that list wallet transfers, and resolve those that match no invoice (08 §18).

use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::{Extension, Json};
use billing::wallet::TransferId;
use control_plane::billing::wallet::{ScanProgress, Transfers, WalletError};
use control_plane::wording::FormatNumber;
use minca_hosting::subscription::SubscriptionId;
use serde::{Deserialize, Serialize};
use store::{WalletCategory, WalletKey, WalletRecord};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::{Admin, PAGE_SIZE};

/// The host keeps an invoice for 31 days, so it could not match an older transfer.
const MAX_RESCAN_DAYS: u64 = 30;

const MAX_LIKELY_PAYERS: usize = 5;

/// USDC that has arrived at the host's receiving address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferView {
    /// The chain id, the transaction hash and the log index, separated by colons.
    pub id: String,
    /// The time of its block, in seconds since 1970.
    pub at: u64,
    /// In millionths of a dollar.
    pub amount: i64,
    /// `unmatched`, `dismissed`, `assigned` (about to be credited) or `credited`.
    pub state: String,
    /// The subscription of an assigned or credited transfer.
    pub subscription: Option<String>,
    /// For an unmatched or dismissed transfer: up to five earlier invoices with a close amount, the
    /// likeliest first.
    pub likely_payers: Vec<LikelyPayer>,
}

/// An invoice that a transfer may have been meant to pay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LikelyPayer {
    /// The subscription that the invoice is for.
    pub subscription: String,
    /// The invoice's amount, in millionths of a dollar.
    pub amount: i64,
    /// Whether another transfer has already paid the invoice.
    pub is_paid: bool,
    /// When the invoice was opened, in seconds since 1970.
    pub at: u64,
}

/// The subscription that gets a transfer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AssignRequest {
    /// Its id, its account's DID, a payment id or a reminder address.
    pub subscription: String,
}

/// The part of the chain to read again.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RescanRequest {
    /// How far to go back: 1 to 30 days.
    pub days: u64,
    /// Whether the host stops retrying the earlier blocks that the node has refused. Payments in
    /// them are never credited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub give_up_skipped: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TransferQuery {
    /// `unmatched` (the default), `dismissed`, `assigned` or `credited`.
    #[serde(default)]
    state: Option<String>,
    /// The last id of the previous page.
    #[serde(default)]
    after: Option<String>,
}

/// Returns up to 500 wallet transfers in one state, largest first.
#[utoipa::path(
    get,
    path = "/admin/transfers",
    params(TransferQuery),
    responses((status = OK, body = Vec<TransferView>), AdminError)
)]
pub(super) async fn list_transfers(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<TransferQuery>,
) -> Result<Json<Vec<TransferView>>, AdminError> {
    admin.transfers(&query, PAGE_SIZE).await.map(Json)
}

/// Credits an unmatched or dismissed transfer to a subscription. This cannot be undone.
#[utoipa::path(
    put,
    path = "/admin/transfers/{id}/assignment",
    responses((status = OK, body = TransferView), AdminError)
)]
pub(super) async fn assign_transfer(
    Extension(admin): Extension<Arc<Admin>>,
    Path(id): Path<String>,
    Json(request): Json<AssignRequest>,
) -> Result<Json<TransferView>, AdminError> {
    let service = Arc::clone(admin.service()?);
    let id = parse_transfer_id(&id)?;
    let subscription = admin
        .resolve_payee(&admin.transfer(id).await?, &request.subscription)
        .await?;
    let event = AuditEvent::new("assign-transfer")
        .target(subscription)
        .detail(id);
    let assign = async move { Ok(Transfers::new(&service).assign(id, subscription).await?) };
    admin.audited(event, assign).await?;
    admin.transfer(id).await.map(Json)
}

/// Marks an unmatched transfer as no payment for hosting, which ends its alert.
#[utoipa::path(
    put,
    path = "/admin/transfers/{id}/dismissal",
    responses((status = OK, body = TransferView), AdminError)
)]
pub(super) async fn dismiss_transfer(
    Extension(admin): Extension<Arc<Admin>>,
    Path(id): Path<String>,
) -> Result<Json<TransferView>, AdminError> {
    let service = Arc::clone(admin.service()?);
    let id = parse_transfer_id(&id)?;
    let dismiss = async move { Ok(Transfers::new(&service).dismiss(id).await?) };
    admin
        .audited(AuditEvent::new("dismiss-transfer").detail(id), dismiss)
        .await?;
    admin.transfer(id).await.map(Json)
}

/// Makes the leader read the last days of the chain again, in place of any unfinished rescan. No
/// transfer counts twice.
#[utoipa::path(
    post,
    path = "/admin/transfers/rescan",
    responses((status = OK, body = RescanRequest), AdminError)
)]
pub(super) async fn rescan(
    Extension(admin): Extension<Arc<Admin>>,
    Json(request): Json<RescanRequest>,
) -> Result<Json<RescanRequest>, AdminError> {
    let service = Arc::clone(admin.service()?);
    let Some(receiver) = service.chain().map(|chain| chain.receiver()) else {
        return Err(AdminError::not_found(
            "this process takes no wallet payments: set `wallet.address`",
        ));
    };
    if !(1..=MAX_RESCAN_DAYS).contains(&request.days) {
        return Err(AdminError::invalid(format!(
            "expected 1 to {MAX_RESCAN_DAYS} days"
        )));
    }
    let since = (admin.clock)().saturating_sub(request.days * units::DAY);
    let suffix = if request.give_up_skipped {
        ", giving up skipped blocks"
    } else {
        ""
    };
    let event = AuditEvent::new("rescan").detail(request.days.counted("day") + suffix);
    let rescan = async move {
        Ok(ScanProgress::new(&service)
            .rescan(receiver, since, request.give_up_skipped)
            .await?)
    };
    admin.audited(event, rescan).await?;
    Ok(Json(request))
}

impl TransferQuery {
    pub(super) fn category(&self) -> Result<WalletCategory, AdminError> {
        let Some(name) = &self.state else {
            return Ok(WalletCategory::Unmatched);
        };
        let found = WalletCategory::TRANSFERS
            .into_iter()
            .find(|category| category.name() == name);
        found.ok_or_else(|| {
            AdminError::invalid("expected the state unmatched, dismissed, assigned or credited")
        })
    }
}

impl Admin {
    pub(super) async fn transfers(
        &self,
        query: &TransferQuery,
        limit: usize,
    ) -> Result<Vec<TransferView>, AdminError> {
        let after = match &query.after {
            Some(id) => Some(self.transfer_record(parse_transfer_id(id)?).await?),
            None => None,
        };
        let mut views = Vec::new();
        for record in self
            .store
            .wallet_records(query.category()?, after.as_ref(), limit)
            .await?
        {
            views.push(self.transfer_view(&record).await?);
        }
        Ok(views)
    }

    pub(super) async fn transfer(&self, id: TransferId) -> Result<TransferView, AdminError> {
        self.transfer_view(&self.transfer_record(id).await?).await
    }

    /// Returns the subscription that `text` names. It must exist or be known from `transfer`,
    /// because an assignment to a mistaken id could not be undone.
    pub(super) async fn resolve_payee(
        &self,
        transfer: &TransferView,
        text: &str,
    ) -> Result<SubscriptionId, AdminError> {
        let id = self.resolve(text).await?;
        let payers = transfer.likely_payers.iter();
        let mut known = payers
            .map(|payer| &payer.subscription)
            .chain(&transfer.subscription);
        let is_known = known.any(|known| *known == id.to_string());
        if !is_known && self.store.subscription_revision(&id).await?.is_none() {
            return Err(AdminError::not_found(
                "subscription not found: check its id, or ask the user to start a payment in the app, \
                 which creates it",
            ));
        }
        Ok(id)
    }

    async fn transfer_record(&self, id: TransferId) -> Result<WalletRecord, AdminError> {
        let record = self
            .store
            .wallet_record(&WalletKey::Transfer(id).id())
            .await?;
        Ok(record.ok_or(WalletError::UnknownTransfer)?)
    }

    async fn transfer_view(&self, record: &WalletRecord) -> Result<TransferView, AdminError> {
        let (transfer, state) = record
            .content
            .as_transfer()
            .ok_or(WalletError::UnknownTransfer)?;
        let mut invoices = Vec::new();
        if state.payee().is_none() {
            invoices = self
                .store
                .close_invoices(&transfer, MAX_LIKELY_PAYERS)
                .await?;
        }
        let likely_payers = invoices.iter().map(|invoice| LikelyPayer {
            subscription: invoice.subscription.to_string(),
            amount: invoice.amount,
            is_paid: invoice.is_paid,
            at: invoice.created_at,
        });
        Ok(TransferView {
            id: transfer.id().to_string(),
            at: transfer.block_time,
            amount: transfer.amount.micros(),
            state: record.content.category().name().to_owned(),
            subscription: state.payee().map(|payee| payee.subscription.to_string()),
            likely_payers: likely_payers.collect(),
        })
    }
}

pub(super) fn parse_transfer_id(text: &str) -> Result<TransferId, AdminError> {
    text.trim().parse().map_err(AdminError::invalid)
}
