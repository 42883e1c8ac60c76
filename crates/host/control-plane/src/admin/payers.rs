//! The heaviest payers, and the cap on new free accounts.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use store::Resource;
use utoipa::ToSchema;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;

/// The payers listed for each resource.
const LISTED_PAYERS: usize = 10;

/// The payers that use the most of each resource across the cluster, largest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopView {
    /// Bytes stored. Under a ceiling, this includes retained and waiting data.
    pub storage: Vec<PayerView>,
    /// Bytes of the spaces that are open now.
    pub memory: Vec<PayerView>,
    /// Sockets that are open now.
    pub sockets: Vec<PayerView>,
    /// Estimated microseconds of CPU time in about 30 days.
    pub cpu: Vec<PayerView>,
    /// Writes to the bucket in about 30 days.
    pub bucket_writes: Vec<PayerView>,
    /// Bytes sent in about 30 days.
    pub egress: Vec<PayerView>,
}

/// What one payer uses of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PayerView {
    /// A subscription's DID, or the id of a space that pays for itself or that the operator added.
    pub payer: String,
    /// The amount, in the resource's unit.
    pub amount: u64,
}

/// The cap on new free accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignUpsView {
    /// New free accounts per day, across the cluster. 0 pauses sign-ups, and null removes the cap.
    #[serde(deserialize_with = "Option::deserialize")]
    pub per_day: Option<u32>,
}

/// Lists the ten heaviest payers of each resource. Workers report every few seconds.
#[utoipa::path(get, path = "/admin/top", responses((status = OK, body = TopView), AdminError))]
pub(super) async fn get_top(State(admin): State<Arc<Admin>>) -> Result<Json<TopView>, AdminError> {
    Ok(Json(TopView {
        storage: admin.heaviest(Resource::Storage).await?,
        memory: admin.heaviest(Resource::Memory).await?,
        sockets: admin.heaviest(Resource::Sockets).await?,
        cpu: admin.heaviest(Resource::Cpu).await?,
        bucket_writes: admin.heaviest(Resource::BucketWrites).await?,
        egress: admin.heaviest(Resource::Egress).await?,
    }))
}

/// Returns the cap on new free accounts.
#[utoipa::path(get, path = "/admin/sign-ups", responses((status = OK, body = SignUpsView), AdminError))]
pub(super) async fn get_sign_ups(
    State(admin): State<Arc<Admin>>,
) -> Result<Json<SignUpsView>, AdminError> {
    admin.service()?;
    let per_day = admin.store.free_sign_ups_per_day().await?;
    Ok(Json(SignUpsView { per_day }))
}

/// Caps or pauses new free accounts. Existing and paying accounts are unaffected.
#[utoipa::path(put, path = "/admin/sign-ups", responses((status = OK, body = SignUpsView), AdminError))]
pub(super) async fn set_sign_ups(
    State(admin): State<Arc<Admin>>,
    Json(cap): Json<SignUpsView>,
) -> Result<Json<SignUpsView>, AdminError> {
    admin.service()?;
    let detail = cap
        .per_day
        .map_or("unlimited".to_owned(), |count| format!("{count} a day"));
    let store = Arc::clone(&admin.store);
    let update = admin.audited(AuditEvent::new("sign-ups").detail(detail), async move {
        store.set_free_sign_ups_per_day(cap.per_day).await?;
        Ok(Json(cap))
    });
    update.await
}

impl Admin {
    async fn heaviest(&self, resource: Resource) -> Result<Vec<PayerView>, AdminError> {
        let payers = self.store.heaviest_payers(resource, LISTED_PAYERS).await?;
        let views = payers.into_iter().map(|(payer, amount)| PayerView {
            payer: payer.to_string(),
            amount,
        });
        Ok(views.collect())
    }
}
