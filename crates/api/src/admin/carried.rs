//! Which spaces the host holds by its operator's word.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{CarriedSpace, NewSpace};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::{Admin, PAGE};
use crate::space_file;

/// A space to be held, as it is asked for.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CarryRequest {
    /// The space as JSON text: its constitution with its `id`.
    pub space: String,
    /// A later read key than the constitution's.
    #[serde(default)]
    pub read_key: Option<String>,
}

impl CarryRequest {
    fn read(&self) -> Result<NewSpace, AdminError> {
        space_file::read(self.space.as_bytes(), self.read_key.as_deref())
            .map_err(AdminError::invalid)
    }
}

/// A space that is held, as it is listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CarriedView {
    /// The space's id.
    pub space: String,
    /// `public` or `private`.
    pub visibility: String,
    /// Versions kept.
    pub versions: u64,
    /// Bytes of them.
    pub bytes: u64,
}

impl From<&CarriedSpace> for CarriedView {
    fn from(carried: &CarriedSpace) -> CarriedView {
        CarriedView {
            space: carried.space.to_string(),
            visibility: if carried.read_key.is_some() {
                "private"
            } else {
                "public"
            }
            .to_owned(),
            versions: carried.versions,
            bytes: carried.bytes,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CarriedPage {
    /// Only spaces after this one.
    #[serde(default)]
    after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Removal {
    /// Whether what is stored of it is deleted as well.
    #[serde(default)]
    delete: bool,
}

/// The spaces held, in the order of their ids' bytes: at most 500.
#[utoipa::path(
    get,
    path = "/admin/carried",
    responses((status = OK, body = Vec<CarriedView>), AdminError)
)]
pub(super) async fn carried(
    State(admin): State<Arc<Admin>>,
    Query(page): Query<CarriedPage>,
) -> Result<Json<Vec<CarriedView>>, AdminError> {
    let after = page.after.as_deref().map(parse_space).transpose()?;
    let carried = admin.worker.carried(after, PAGE).await?;
    Ok(Json(carried.iter().map(CarriedView::from).collect()))
}

/// Holds a space from now on, by the operator's word.
#[utoipa::path(
    post,
    path = "/admin/carried",
    responses((status = OK, body = CarriedView), AdminError)
)]
pub(super) async fn carry(
    State(admin): State<Arc<Admin>>,
    Json(request): Json<CarryRequest>,
) -> Result<Json<CarriedView>, AdminError> {
    let space = request.read()?;
    let event = AuditEvent::new("carry add").about(space.space);
    let worker = Arc::clone(&admin.worker);
    let is_key_named = request.read_key.is_some();
    let carried = admin.audited(event, async move {
        let carried = worker.carry(&space).await?;
        if is_key_named && carried.read_key != space.read_key {
            // The key that the space was held on for others gives way to the operator's own word.
            return Ok(worker.carry(&space).await?);
        }
        Ok(carried)
    });
    Ok(Json(CarriedView::from(&carried.await?)))
}

/// Takes the operator's word for a space back. It is held on if a subscription asks for it.
#[utoipa::path(
    delete,
    path = "/admin/carried/{space}",
    responses((status = NO_CONTENT), AdminError)
)]
pub(super) async fn stop_carrying(
    State(admin): State<Arc<Admin>>,
    Path(space): Path<String>,
    Query(removal): Query<Removal>,
) -> Result<StatusCode, AdminError> {
    let space = parse_space(&space)?;
    let mut event = AuditEvent::new("carry remove").about(space);
    if removal.delete {
        event = event.detail("delete");
    }
    let worker = Arc::clone(&admin.worker);
    let removed = admin.audited(event, async move {
        let was_held = match removal.delete {
            true => worker.delete(space).await?,
            false => worker.stop_carrying(space).await?,
        };
        match was_held {
            true => Ok(StatusCode::NO_CONTENT),
            false => Err(AdminError::not_found("the space is not held here")),
        }
    });
    removed.await
}

/// Has a space held, and taken in what of it came to be in the bucket.
#[utoipa::path(
    post,
    path = "/admin/read-back",
    responses((status = NO_CONTENT), AdminError)
)]
pub(super) async fn read_back(
    State(admin): State<Arc<Admin>>,
    Json(request): Json<CarryRequest>,
) -> Result<StatusCode, AdminError> {
    let space = request.read()?;
    let event = AuditEvent::new("import").about(space.space);
    let worker = Arc::clone(&admin.worker);
    let asked = admin.audited(event, async move { Ok(worker.read_back(&space).await?) });
    asked.await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn parse_space(text: &str) -> Result<ContentId, AdminError> {
    ContentId::parse(text).map_err(AdminError::invalid)
}
