//! Removes a subscription's reminder address.

use std::sync::Arc;

use axum::extract::Path;
use axum::{Extension, Json};
use control_plane::providers::smtp::parse_address;
use minca_hosting::subscription::SubscriptionId;
use serde::{Deserialize, Serialize};
use store::Deletion;
use utoipa::ToSchema;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::decisions::not_backed_up;
use super::error::AdminError;

/// The address to remove. It is not in the URL, which proxies log.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddressRemovalRequest {
    /// An email address.
    pub address: String,
}

/// A subscription's confirmed reminder addresses.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct AddressesView {
    /// The addresses.
    pub reminder_addresses: Vec<String>,
}

/// Removes a reminder address, and returns the remaining ones. The links that it was sent show
/// nothing of the account any more.
#[utoipa::path(
    post,
    path = "/admin/subscriptions/{id}/address-removals",
    responses((status = OK, body = AddressesView), AdminError)
)]
pub(super) async fn remove_address(
    Extension(admin): Extension<Arc<Admin>>,
    Path(id): Path<String>,
    Json(request): Json<AddressRemovalRequest>,
) -> Result<Json<AddressesView>, AdminError> {
    let id = admin.resolve(&id).await?;
    admin.remove_address(id, &request.address).await.map(Json)
}

impl Admin {
    pub(super) async fn remove_address(
        &self,
        id: SubscriptionId,
        address: &str,
    ) -> Result<AddressesView, AdminError> {
        let service = Arc::clone(self.service()?);
        let address = parse_address(address).map_err(AdminError::invalid)?;
        self.store.permit(Deletion::Erasure).await??;

        // The entry omits the address, because viewers read the log and it outlives an erasure.
        let event = AuditEvent::new("remove-address").target(id);
        let removed = self.audited(event, async move {
            let was_listed = service.remove_address(&id, &address).await?;
            let backup = service.back_up_removed_addresses().await;
            backup.map_err(not_backed_up)?;
            if !was_listed {
                return Err(AdminError::not_found(
                    "the subscription has no such address; it may be removed already",
                ));
            }

            let reminder_addresses = service.addresses_of(&id).await?;
            Ok(AddressesView { reminder_addresses })
        });
        removed.await
    }
}
