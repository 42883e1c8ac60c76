//! The routes that list hosted spaces, and that host a space without a subscription.

use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::{Extension, Json};
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{HostedSpace, NewSpace};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::{Admin, PAGE_SIZE};
use crate::space_file;

/// A request to host a space.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CarryRequest {
    /// The contents of the space file: the constitution with its `id`, as JSON text.
    pub space: String,
    /// The current read key, as a DID, if it differs from the constitution's after a key rotation.
    #[serde(default)]
    pub read_key: Option<String>,
}

impl CarryRequest {
    fn parse(&self) -> Result<NewSpace, AdminError> {
        space_file::parse(self.space.as_bytes(), self.read_key.as_deref())
            .map_err(AdminError::invalid)
    }
}

/// A hosted space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CarriedView {
    /// The space's id.
    pub space: String,
    /// `public` or `private`.
    pub visibility: String,
    /// The number of stored versions.
    pub versions: u64,
    /// The size of the stored versions, in bytes.
    pub bytes: u64,
}

impl From<&HostedSpace> for CarriedView {
    fn from(hosted: &HostedSpace) -> CarriedView {
        CarriedView {
            space: hosted.space.to_string(),
            visibility: if hosted.read_key.is_some() {
                "private"
            } else {
                "public"
            }
            .to_owned(),
            versions: hosted.versions,
            bytes: hosted.bytes,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListSpacesQuery {
    /// The last space id of the previous page.
    #[serde(default)]
    after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RemoveSpaceQuery {
    /// Whether to delete the space's data too.
    #[serde(default)]
    delete: bool,
}

/// Lists up to 500 hosted spaces, ordered by the bytes of their ids.
#[utoipa::path(
    get,
    path = "/admin/spaces",
    params(ListSpacesQuery),
    responses((status = OK, body = Vec<CarriedView>), AdminError)
)]
pub(super) async fn list_spaces(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<ListSpacesQuery>,
) -> Result<Json<Vec<CarriedView>>, AdminError> {
    let after = query.after.as_deref().map(parse_space).transpose()?;
    let hosted = admin.control.hosted_spaces(after, PAGE_SIZE).await?;
    Ok(Json(hosted.iter().map(CarriedView::from).collect()))
}

/// Hosts a space, or changes its read key.
#[utoipa::path(
    post,
    path = "/admin/spaces",
    responses((status = OK, body = CarriedView), AdminError)
)]
pub(super) async fn add_space(
    Extension(admin): Extension<Arc<Admin>>,
    Json(request): Json<CarryRequest>,
) -> Result<Json<CarriedView>, AdminError> {
    let space = request.parse()?;
    let event = AuditEvent::new("carry add").target(space.space);
    let control = admin.control.clone();
    let has_explicit_key = request.read_key.is_some();
    let hosted = admin.audited(event, async move {
        let hosted = control.host_space(&space).await?;
        if has_explicit_key && hosted.read_key != space.read_key {
            // If only subscriptions referenced the space, the first `host_space` call added the
            // operator's reference but kept the old read key. A second call sets the requested key.
            return Ok(control.host_space(&space).await?);
        }
        Ok(hosted)
    });
    Ok(Json(CarriedView::from(&hosted.await?)))
}

/// Stops hosting a space, unless a subscription references it.
#[utoipa::path(
    delete,
    path = "/admin/spaces/{space}",
    params(RemoveSpaceQuery),
    responses((status = NO_CONTENT), AdminError)
)]
pub(super) async fn remove_space(
    Extension(admin): Extension<Arc<Admin>>,
    Path(space): Path<String>,
    Query(query): Query<RemoveSpaceQuery>,
) -> Result<StatusCode, AdminError> {
    let space = parse_space(&space)?;
    let mut event = AuditEvent::new("carry remove").target(space);
    if query.delete {
        event = event.detail("delete");
    }
    let control = admin.control.clone();
    let store = Arc::clone(&admin.store);
    let removed = admin.audited(event, async move {
        let was_hosted = if query.delete {
            control.delete(space).await?
        } else {
            control.unhost_space(space).await?
        };
        if was_hosted {
            Ok(StatusCode::NO_CONTENT)
        } else if store.references(&space).await?.is_some_and(|found| found.is_hosted) {
            Err(AdminError::conflict(
                "a subscription hosts the space: see `holdfast admin space`, and use `holdfast admin \
                 takedown` to remove it anyway",
            ))
        } else {
            Err(AdminError::not_found("the space is not hosted here"))
        }
    });
    removed.await
}

/// Hosts a space and restores its segments from the bucket.
#[utoipa::path(
    post,
    path = "/admin/import",
    responses((status = NO_CONTENT), AdminError)
)]
pub(super) async fn import_space(
    Extension(admin): Extension<Arc<Admin>>,
    Json(request): Json<CarryRequest>,
) -> Result<StatusCode, AdminError> {
    let space = request.parse()?;
    let event = AuditEvent::new("import").target(space.space);
    let control = admin.control.clone();
    let now = (admin.clock)();
    let imported = admin.audited(event, async move { Ok(control.import(&space, now).await?) });
    imported.await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn parse_space(text: &str) -> Result<ContentId, AdminError> {
    ContentId::parse(text).map_err(AdminError::invalid)
}
